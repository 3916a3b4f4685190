// The panels that both `chsim ui` and `chsim play` draw. A list is {rows, total}, with a `gap` if it is incomplete.
import {badge, element, note, number, row, shortName, withProperties} from "./dom.js";

export const scrolling = (label, ...children) => withProperties(element("div.scroll", children), {tabIndex: 0, role: "group", ariaLabel: label});
export const section = (selector, title, hint, ...children) => element(`section${selector}`, element("h2", title, " ", element("small", hint)), children);

export function listNote(list, whenEmpty) {
  if (list.gap) return note(`Incomplete: ${list.gap}.`);
  if (list.total > list.rows.length) return note(`Showing ${list.rows.length} of ${number(list.total)}.`);
  return !list.total && whenEmpty && note(whenEmpty);
}

const pointerText = ({name, pointer, state}) => `${name} at ${pointer}${state === "active" ? "" : `, ${state}`}`;

// `marked(node, item)` may decorate the row of an entry or the badge of a replica.
export function sharedLog(log, replicas, marked = node => node) {
  let unplaced = replicas.filter(replica => replica.pointer !== null);
  const pointersAbove = number => {
    const here = unplaced.filter(replica => replica.pointer > number);
    unplaced = unplaced.filter(replica => replica.pointer <= number);
    const badges = here.map(replica => marked(badge(replica.state, pointerText(replica)), replica));
    return here.length && element("tr.pointer", withProperties(element("td", badges), {colSpan: 4}));
  };
  const rows = [...log.rows].reverse().flatMap(entry => [
    pointersAbove(Number(entry.name.slice(-10)) || 0),
    marked(withProperties(row(shortName(entry.name), entry.type, entry.part || entry.detail, entry.source && `by ${entry.source}`), {title: entry.detail}), entry),
  ]);
  return [element("table", rows, pointersAbove(-Infinity)), listNote(log, "The log is empty.")];
}

export function blockIds(ids, marked = node => node) {
  const rows = ids.rows.map(id => marked(withProperties(row(id.id, id.part), {title: id.directory ?? ""}), id));
  return [element("table", rows), listNote(ids, "There are no ids.")];
}

export const entryLine = entry => element("code", `${shortName(entry.name)} ${entry.type} ${entry.part || entry.detail}`);
