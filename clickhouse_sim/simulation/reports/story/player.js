// Steps through a story, as document.py writes it. All steps are in the page, so time needs no server.
import {badge, counted, element, note, number, patch, withProperties} from "../../../web/dom.js";
import {drawPicture} from "./picture.js";
import {drawTimeline, markMoment} from "./timeline.js";

const STEP_MS = 1000, NOTE_MS_PER_LETTER = 45;

export const byId = id => document.getElementById(id);

// `shown` has the numbers of the steps that the chosen subject selects.
export const player = {story: null, steps: [], shown: [], step: 0, timer: null, replicaActions: () => null, onSeek: () => {}};

function decodeSteps({values, shapes, steps}) {
  const decoded = [];
  for (const value of values) {
    if (!Array.isArray(value)) {
      decoded.push(value);
      continue;
    }
    const [shape, ...items] = value.map((position, index) => index ? decoded[position] : position);
    decoded.push(shape ? Object.fromEntries(shapes[shape].map((name, index) => [name, items[index]])) : items);
  }
  return steps.map(position => decoded[position]);
}

const stepTexts = step => [...step.sentences, ...step.alarms.map(alarm => `⚠ ${alarm.text}`)];
const nextNote = () => player.shown.find(step => step > player.step && player.steps[step].notes.length);

function narration({sentences, alarms, notes, answer}) {
  const [first, ...others] = sentences;
  return [
    first && element("p#sentence", first, others.length > 0 && element("span", others.map(text => ` · ${text}`))),
    ...alarms.map(alarm => element("p.alarm", `⚠ ${alarm.text}`)),
    ...notes.map(text => element("p.lesson", element("b", "Note: "), text)),
    !notes.length && !sentences.includes(answer) && answer && element("p#answer", element("b", "Last answer: "), answer),
  ].filter(Boolean);
}

function resultTable({columns, rows: {rows, total}}) {
  const cell = value => value === null ? element("td.null", "NULL") : element("td", value);
  return [
    element("table", element("thead", element("tr", columns.map(name => element("th", name)))),
      element("tbody", rows.map(values => element("tr", values.map(cell))))),
    total > rows.length && note(`These are the first ${number(rows.length)} of ${number(total)} rows.`),
  ].filter(Boolean);
}

// Steps share their result, so it is drawn once and keeps its scroll position.
let drawnResult = null;
function drawResult(result) {
  if (result === drawnResult) return;
  drawnResult = result;
  byId("result").hidden = !result;
  byId("result").replaceChildren(...result ? resultTable(result) : []);
}

export function seek(step) {
  const {steps, shown} = player, current = steps[step], position = shown.indexOf(step);
  player.step = step;
  patch(byId("narration"), narration(current));
  drawResult(current.picture.result);
  const before = steps[step - 1]?.picture, focusedCard = document.activeElement.closest(".replica");
  patch(byId("picture"), drawPicture(current, before?.table === current.picture.table ? before : undefined, player.replicaActions));
  if (focusedCard && !focusedCard.contains(document.activeElement)) focusedCard.querySelector("button")?.focus();
  for (const changed of document.querySelectorAll("#picture .scroll :is(.changed, .removed)")) revealIn(changed.closest(".scroll"), changed);
  withProperties(byId("slider"), {max: shown.length - 1, value: position});
  byId("position").textContent = `Step ${number(step)} of ${number(steps.length - 1)}, at ${current.seconds.toFixed(4)} s`;
  byId("back").ariaDisabled = position === 0;
  byId("next").ariaDisabled = position === shown.length - 1;
  byId("next-note").ariaDisabled = nextNote() === undefined;
  byId("steps").querySelector("[aria-current]")?.removeAttribute("aria-current");
  revealIn(byId("steps"), withProperties(byId("steps").children[position], {ariaCurrent: "step"}));
  markMoment(current.seconds);
  player.onSeek(current.picture);
}

// Unlike scrollIntoView, this leaves the page itself where it is.
function revealIn(box, node) {
  const outer = box.getBoundingClientRect(), inner = node.getBoundingClientRect();
  if (inner.top < outer.top || inner.height > outer.height) box.scrollTop -= outer.top - inner.top;
  else if (inner.bottom > outer.bottom) box.scrollTop += inner.bottom - outer.bottom;
}

function jump(step) {
  pause();
  if (step !== undefined) seek(step);
}

const neighbor = distance => player.shown[player.shown.indexOf(player.step) + distance];

export function pause() {
  clearTimeout(player.timer);
  player.timer = null;
  byId("play").textContent = "Play";
}

// A step with a note stays for the time that it takes to read.
export function play() {
  pause();
  if (neighbor(1) === undefined) seek(player.shown[0]);
  if (neighbor(1) === undefined) return;
  const {notes, alarms} = player.steps[player.step];
  const letters = [...notes, ...alarms.map(alarm => alarm.text)].join().length;
  byId("play").textContent = "Pause";
  player.timer = setTimeout(advance, (STEP_MS + letters * NOTE_MS_PER_LETTER) / byId("speed").value);
}

function advance() {
  jump(neighbor(1));
  if (neighbor(1) !== undefined) play();
}

function togglePlay() {
  if (player.timer !== null) pause();
  else if (neighbor(1) === undefined) play();
  else advance();
}

function changeSpeed(by) {
  const speed = byId("speed");
  speed.selectedIndex = Math.max(0, Math.min(speed.length - 1, speed.selectedIndex + by));
  if (player.timer !== null) play();
}

// A retry shows the steps of the insert that it repeats.
function chooseSubject(key, step) {
  const find = wanted => player.story.subjects.find(subject => subject.key === wanted);
  const steps = (find(find(key)?.repeats) ?? find(key))?.steps;
  if (!steps?.length) return;
  player.shown = steps;
  byId("subject").value = key;
  byId("steps").replaceChildren(...steps.map(shown => withProperties(
    element("li", element("small", `${player.steps[shown].seconds.toFixed(4)} s`), " ", stepTexts(player.steps[shown]).join(" · ")), {value: shown})));
  jump(step ?? (key === "violation" ? steps.at(-1) : steps[0]));
}

function reveal(key, step) {
  chooseSubject(key, step);
  scrollTo(0, 0);
}

function drawHeader({title, ending, failure, success, replay, omitted}) {
  document.title = `${title} · chsim`;
  withProperties(document.querySelector("h1"), {textContent: title, title});
  const firstAlarms = new Map();
  player.steps.forEach(({alarms}, step) => { for (const {label} of alarms) firstAlarms.set(label, firstAlarms.get(label) ?? step); });
  // Rows that a scenario expects to be lost or duplicated must not stand beside a green badge.
  let verdict = badge(failure ? "error" : "done", ending);
  if (!failure && firstAlarms.size) verdict = element("small", `${ending}, but`);
  byId("verdict").replaceChildren(verdict, ...[...firstAlarms].map(([label, step]) =>
    withProperties(element("button.alarm", `⚠ ${label} at step ${step}`), {onclick: () => reveal("all", step)})));
  const isAboutRows = firstAlarms.size > 0 && !firstAlarms.has("violation");  // the picture has those as they are at its step
  withProperties(byId("failure"), {textContent: failure, hidden: !failure || isAboutRows});
  byId("summary").replaceChildren(element("span", !failure && `${success} `, replay && element("code", replay),
    omitted > 0 && ` The run was too long to record all steps: ${counted(omitted, "later step")} are left out.`));
}

export function load(story, step) {
  Object.assign(player, {story, steps: decodeSteps(story)});
  drawHeader(story);
  const groups = ["Run", "Inserts", "Parts", "Other requests"].map(label => withProperties(
    element("optgroup", story.subjects.filter(subject => subject.group === label).map(subject => new Option(subject.label, subject.key))), {label}));
  byId("subject").replaceChildren(...groups.filter(group => group.children.length));
  byId("next-note").hidden = !player.steps.some(({notes}) => notes.length);
  drawTimeline(story, reveal);
  if (step === undefined) chooseSubject(story.subjects[0].key);
  else chooseSubject("all", Math.min(step, player.steps.length - 1));
}

const KEYS = {
  "ArrowLeft": () => jump(neighbor(-1)), "ArrowRight": () => jump(neighbor(1)),
  "Home": () => jump(player.shown[0]), "End": () => jump(player.shown.at(-1)),
  " ": togglePlay, "n": () => jump(nextNote()), "+": () => changeSpeed(1), "=": () => changeSpeed(1), "-": () => changeSpeed(-1),
};

document.addEventListener("keydown", event => {
  const {key, target} = event, action = KEYS[key.length === 1 ? key.toLowerCase() : key];
  if (!action || event.ctrlKey || event.metaKey || event.altKey || target.closest("input:not(#slider), textarea, dialog, #result")) return;
  if (key === " " && target.matches(":is(button, summary, select):focus-visible:not(.clicked)")) return;
  event.preventDefault();
  action();
});
// The space bar presses a button that was reached by keyboard. After a click, it plays.
document.addEventListener("pointerdown", ({target}) => target.closest("button, summary")?.classList.add("clicked"));
document.addEventListener("focusout", ({target}) => target.classList.remove("clicked"));
byId("back").onclick = KEYS.ArrowLeft;
byId("next").onclick = KEYS.ArrowRight;
byId("next-note").onclick = KEYS.n;
byId("play").onclick = togglePlay;
byId("speed").onchange = () => changeSpeed(0);
byId("slider").oninput = ({target}) => jump(player.shown[target.value]);
byId("subject").onchange = ({target}) => chooseSubject(target.value);
byId("steps").onclick = ({target}) => {
  jump(target.closest("li")?.value);
  scrollTo(0, 0);
};
load(JSON.parse(byId("story").textContent));
