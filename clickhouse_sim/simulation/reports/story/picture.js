// Draws the picture of one step. frames/frame.py defines its fields; nothing here knows the protocol's rules.
import {badge, counted, element, keyed, note, number, row, shortName, withProperties} from "../../../web/dom.js";
import {blockIds, entryLine, listNote, scrolling, section, sharedLog} from "../../../web/drawing.js";

const MOST_SLOTS = 32;
const ENTRY_STATES = {running: ["▶", "running"], waiting: ["○", "waiting"], copied: ["+", "just copied"], done: ["✓", "done"], stored: ["·", "not loaded"]};
const MULTI_STATES = {
  "in flight": ["pending", "→ on its way"], "applied": ["done", "✓ applied"], "refused": ["error", "✗ refused"],
  "lost": ["error", "✗ lost on its way"], "reply lost": ["warning", "? arrived, reply lost"],
};
const FAULT_TEXTS = {
  "cut": other => `cut off from ${other}`, "held": point => `held at ${point}`, "armed": fault => `armed: ${fault}`,
  "stopped": action => `STOP ${action}`, "reply": () => "will lose a reply", "slow fetches": seconds => `fetches take ${seconds} s`, "slow merges": seconds => `merges take ${seconds} s`,
};

const rowKey = item => `${item.partition} ${item.name ?? item.id}`;

// Compares a list with that of the previous step, where equal rows are the same object. Rows that have just been
// removed are shown once more.
function compared(list, before) {
  if (!before) return {list, marked: node => node};
  const keys = new Set(list.rows.map(rowKey)), isComplete = list.rows.length === list.total;
  const removed = isComplete ? before.rows.filter(item => !keys.has(rowKey(item))) : [];
  const marked = (node, item) => {
    if (removed.includes(item)) node.classList.add("removed");
    else if (!before.rows.includes(item)) node.classList.add("changed");
    return node;
  };
  return {list: {rows: [...list.rows, ...removed], total: list.total + removed.length}, marked};
}

function lockTable({list, marked}) {
  const rows = list.rows.map(lock => marked(row(`${lock.partition}/${shortName(lock.name)}`, `session s${lock.session}`, lock.owner), lock));
  return [element("table", rows), listNote(list, "No number is locked.")];
}

const quorumLine = ({part, required, holders, others}) =>
  element("p", element("code", part), ` is on ${holders.join(", ")}, and waits for ${required - holders.length} of ${others.join(", ")}.`);

function coordinatorPanels(table, before, hasShards, sentences) {
  const ids = compared(table.ids, before?.ids);
  const markedId = (node, item) => {
    if (sentences.some(sentence => sentence.includes(item.id))) node.classList.add("changed");
    return ids.marked(node, item);
  };
  const marked = (node, item) => {
    if (before && !before.log.rows.includes(item) && !before.pointers.includes(item)) node.classList.add("changed");
    return node;
  };
  const size = counted(table.ids.total, "id") + (table.window === null ? "" : `, limit ${number(table.window)}`);
  return keyed(table.path, element("div.table",
    hasShards && element("code", table.path),
    panel(".log", "Log", "newest first, with the replicas' pointers", sharedLog(table.log, table.pointers, marked)),
    table.quorums.length > 0 && panel(".quorums", "Waiting for a quorum", "", table.quorums.map(quorumLine)),
    panel(".locks", "Block number locks", "", lockTable(compared(table.locks, before?.locks))),
    panel(".ids", "Deduplication window", size, blockIds(ids.list, markedId))));
}

const panel = (selector, title, hint, ...children) =>
  element(`div.panel${selector}`, element("h3", title, " ", element("small", hint)), scrolling(title, children));

function flightPanel({multis: [multi, ...others], requests}, before) {
  const waiting = [...new Set(requests.map(({client, replica, is_abandoned: isAbandoned}) =>
    isAbandoned ? `${client} has given up, but ${replica} still tries` : `${client} waits for ${replica}`))];
  const clients = element("small", waiting.length > 2 ? `${counted(requests.length, "open request")} of clients` : waiting.join(", "));
  if (!multi) return element("section#flight", element("h2", "In flight", element("span"), clients));
  const [tone, text] = MULTI_STATES[multi.state];
  const isCurrent = multi !== before?.multis[0] || multi.state === "in flight";
  return element(`section#flight.${isCurrent ? "current" : "past"}`,
    element("h2", "In flight", element("span", !isCurrent && "Earlier: ", element("b", `${multi.server} → coordinator`), " ", badge(tone, text), ` ${multi.title}`,
      others.length > 0 && [" ", badge("pending", `also on its way from ${others.map(other => other.server).join(", ")}`)]), clients),
    scrolling("Operations", element("table", multi.operations.rows.map(({action, result}) => row(action, result))), listNote(multi.operations)));
}

// One arrow for each pair of replicas, from the middle of one card to that of the other.
function fetchArrows(fetches, before, names) {
  const pairs = new Map();
  for (const fetch of fetches) {
    const key = `${fetch.source} → ${fetch.target}`;
    pairs.set(key, [...pairs.get(key) ?? [], fetch]);
  }
  const arrows = [...pairs].map(([key, parts]) => {
    const [{source, target, part, is_blocked: isBlocked}, ...more] = parts;
    const from = Math.max(names.indexOf(source), 0), to = names.indexOf(target);
    const text = `${isBlocked ? "✗ " : ""}${key}: ${part}${more.length ? ` and ${more.length} more` : ""}${isBlocked ? ", no connection" : ""}`;
    const arrow = withProperties(element(`div.arrow.${from < to ? "right" : "left"}`, element("span", text)), {title: text});
    arrow.classList.toggle("changed", parts.some(fetch => !before?.includes(fetch)));
    arrow.classList.toggle("blocked", isBlocked);
    arrow.style.gridColumn = `${2 * Math.min(from, to) + 2} / span ${2 * Math.max(Math.abs(to - from), 1)}`;
    return keyed(key, arrow);
  });
  const lane = element("div#fetches", arrows);
  lane.style.gridTemplateColumns = `repeat(${2 * names.length}, minmax(0, 1fr))`;
  return lane;
}

function poolRow(pool, before) {
  const slots = Array.from({length: Math.min(pool.size, MOST_SLOTS)}, (_, index) => element(index < pool.used ? "i.used" : "i"));
  const count = `${pool.name} pool ${pool.used}/${pool.size}${pool.used >= pool.size ? " full" : ""}`;
  const node = element(before && before !== pool ? "div.pool.changed" : "div.pool", element("span", count), element("span.slots", slots),
    element("small", pool.work.join(", ")));
  return keyed(pool.name, withProperties(node, {title: pool.work.join(", ")}));
}

function queueEntries({list, marked}) {
  const entries = list.rows.map(entry => keyed(entry.name, marked(withProperties(element(`div.entry.is-${entry.state}`,
    element("i", ENTRY_STATES[entry.state][0]), entryLine(entry), " ", element("small", ENTRY_STATES[entry.state][1]),
    entry.error && note(`Last error: ${entry.error}`),
    entry.reason && note(`Waits: ${entry.reason}`)), {title: `${entry.state} ${entry.detail}`}), entry)));
  return [entries, listNote(list, "Empty.")];
}

function partChips({list, marked}, label) {
  const chips = list.rows.map(part => [marked(element(`span.part.is-${part.state}`, part.name, label(part)), part), " "]);
  return [chips, listNote(list, "None.")];
}

const titled = (title, {total}) => total ? `${title} (${number(total)})` : title;

function replicaPanel(replica, before, actions) {
  const parts = partChips(compared(replica.parts, before?.parts), part => ["committing", "empty"].includes(part.state) && ` ${part.state}`);
  const virtual = partChips(compared(replica.virtual_parts, before?.virtual_parts), part => part.state === "expected" && " to come");
  const tone = {"active": "active", "down": "error", "read-only": "error"}[replica.state] ?? "warning";
  const hasTable = replica.pools.length > 0;
  return keyed(replica.name, element(`section.replica${before ? ".acting" : ""}${replica.state === "down" ? ".down" : ""}`,
    element("h2", replica.name, " ", badge(tone, replica.state), " ", element("small", replica.session ? `session s${replica.session}` : "no session")),
    element("div.body",
      element("div.faults", replica.faults.map(fault => [badge("warning", FAULT_TEXTS[fault.kind](fault.detail)), " "])),
      element("div.pools", replica.pools.map((pool, index) => poolRow(pool, before?.pools[index]))),
      panel(".queue", titled("Queue", replica.queue), hasTable ? "in the order of selection" : "in the coordinator", queueEntries(compared(replica.queue, before?.queue))),
      panel(".parts", titled(hasTable ? "Parts" : "Registered parts", replica.parts), "", parts),
      hasTable && panel(".virtual", titled("Virtual parts", replica.virtual_parts), "planned", virtual)),
    actions));
}

// Only the coordinator and the step's own replica are compared with `before`: other replicas' changes have their own steps.
export function drawPicture({picture, who, sentences}, before, replicaActions) {
  const {tables, replicas, row_check: rows} = picture;
  if (!replicas.length) return [note("This run has no replicas to draw.")];
  const rowCheck = rows.text && element(rows.is_alarm ? "p#rows.alarm" : "p#rows.note", rows.is_alarm && "⚠ ", rows.text);
  return [
    section(who === "coordinator" ? "#coordinator.acting" : "#coordinator", "Coordinator", tables.length === 1 && tables[0].path,
      element("div.body", tables.length
        ? tables.map(table => coordinatorPanels(table, before?.tables.find(other => other.path === table.path), tables.length > 1, sentences))
        : note(picture.table ? `No replica has a replicated table ${picture.table}.` : "There is no replicated table.")),
      rowCheck),
    element("div#servers",
      element("div#traffic", flightPanel(picture, before), fetchArrows(picture.fetches, before?.fetches, replicas.map(replica => replica.name))),
      element("div#replicas", replicas.map(replica =>
        replicaPanel(replica, replica.name === who ? before?.replicas.find(other => other.name === who) : undefined, replicaActions(replica, picture))))),
  ];
}
