// The user's actions. Each is a line of a scenario; the server runs it and returns the new story.
import {element, withProperties} from "../../web/dom.js";
import {byId, load, pause, play, player, seek} from "../reports/story/player.js";

const SLOW_SECONDS = 30;
const {menu} = player.story;
const FIELDS = ["sender", "target", "sql"];
let earlier = [];  // the scenario and the step before each action

function actionButton(text, line) {
  const button = withProperties(element("button", text), {type: "button"});
  button.dataset.line = line;
  return button;
}

// Each fault that a replica has is offered with its cure, and the others as they are.
function faultActions({name, state, faults}, picture) {
  const has = (kind, detail) => faults.some(fault => fault.kind === kind && (!detail || fault.detail === detail));
  const link = (other, called = other) => has("cut", other)
    ? [`Heal the link to ${called}`, `${name} reaches ${other} again`]
    : [`Cut the link to ${called}`, `${name} is cut off from ${other}`];
  const slow = work => has(`slow ${work}`)
    ? [`Make its ${work} quick again`, `${work} of ${name} take 0 s`]
    : [`Slow its ${work} (${SLOW_SECONDS} s each)`, `${work} of ${name} take ${SLOW_SECONDS} s`];
  const whileRunning = [
    ["Expire its session", `the session of ${name} expires`],
    ["Lose its next reply to an insert", `${name} gets the fault lost-response`],
    ["Lose the coordinator's reply to its next commit", `the reply to the next commit of ${name} is lost`],
  ];
  const others = picture.replicas.map(replica => replica.name).filter(other => other !== name);
  return [
    ...(state === "down" ? [] : whileRunning),
    slow("fetches"), slow("merges"), link("coordinator", "the coordinator"), ...others.map(other => link(other)),
    [state === "down" ? "Wipe its disk" : "Kill it and wipe its disk", `${name} loses its disk`],
  ];
}

function replicaActions(replica, picture) {
  const {name, state, faults} = replica;
  return element("div.actions",
    state === "down" ? actionButton("Start", `${name} starts`) : actionButton("Kill", `${name} is killed`),
    state === "paused" && actionButton("Resume", `${name} goes on`),
    faults.some(fault => fault.kind === "held") && actionButton("Continue", `${name} continues`),
    element("details", element("summary", "Faults"), element("div", faultActions(replica, picture).map(action => actionButton(...action)))));
}

function closeFaultMenus(except) {
  for (const details of document.querySelectorAll(".actions details[open]")) {
    if (details === except) continue;
    if (details.contains(document.activeElement)) details.querySelector("summary").focus();
    details.open = false;
  }
}

function showProblem(text) {
  for (const id of ["problem", "menu-problem"]) withProperties(byId(id), {textContent: text, hidden: !text});
}

// Returns the response, or null after showing why there is none.
async function request(route, parameters) {
  if (document.body.classList.contains("busy")) return null;
  pause();
  closeFaultMenus();
  document.body.classList.add("busy");
  try {
    const body = JSON.stringify({scenario: player.story.scenario, step: player.step, ...parameters});
    const response = await fetch(route, {method: "POST", headers: {"Content-Type": "application/json"}, body});
    showProblem(response.ok ? "" : await response.text());
    return response.ok ? await response.json() : null;
  } catch {
    showProblem("chsim play does not respond. You can still step, and save the scenario to open it after a restart.");
    return null;
  } finally {
    document.body.classList.remove("busy");
  }
}

function offer(select, values, chosen) {
  if (values.join("\n") !== [...select.options].map(option => option.value).join("\n")) {
    select.replaceChildren(...values.map(value => new Option(value, value)));
  }
  select.value = values.includes(chosen) ? chosen : values[0];
}

function drawChoices({replicas, table, table_choices: tables}) {
  offer(byId("target"), replicas.map(replica => replica.name), byId("target").value);
  offer(byId("table"), tables, table);
  byId("undo").ariaDisabled = !earlier.length;
}

// Shows the story of a response, if there is one, with the earlier ones that Undo returns to.
function show(story, step, history = [...earlier, [player.story.scenario, player.step]]) {
  if (!story) return false;
  earlier = history;
  load(story, step);
  return true;
}

async function act(route, parameters) {
  const step = player.step;
  if (!show(await request(route, parameters), step + 1)) seek(step);
  else if (player.step < player.steps.length - 1) play();
}

const send = (route, parameters) => act(route, {client: byId("sender").value, replica: byId("target").value, ...parameters});

async function openScenario(scenario) {
  if (!show(await request("run", {scenario}), 0)) return;
  byId("menu").close();
  byId("play").focus();  // so that the space bar plays
}

function download(text, extension) {
  const name = player.story.title.toLowerCase().replace(/[^a-z0-9]+/g, "-").slice(0, 50).replace(/^-|-$/g, "") || "scenario";
  const href = URL.createObjectURL(new Blob([text], {type: "application/octet-stream"}));
  withProperties(element("a"), {href, download: `${name}.${extension}`}).click();
}

function menuButton(text, scenario) {
  return withProperties(element("button", text), {onclick: () => openScenario(scenario)});
}

document.querySelector("#player > header").append(byId("files"));
byId("player").append(byId("problem"), byId("client"));
byId("lessons").append(...menu.lessons.map(lesson => element("li", menuButton(lesson.title, lesson.text))));
byId("free").append(...Object.entries(menu.free).map(([count, scenario]) => menuButton(`${count} replicas`, scenario)));

byId("player").addEventListener("click", ({target}) => {
  if (target.dataset.line) act("act", {line: target.dataset.line});
  const details = target.closest(".actions details");
  if (details) pause();
  closeFaultMenus(details);
});
document.addEventListener("keydown", ({key}) => { if (key === "Escape") closeFaultMenus(); });
for (const type of ["focusin", "input"]) byId("client").addEventListener(type, pause);
byId("client").addEventListener("submit", event => {
  event.preventDefault();
  send("sql", {sql: byId("sql").value});
});
byId("sql").addEventListener("keydown", event => {
  if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
  event.preventDefault();
  byId("client").requestSubmit();
});
for (const route of ["insert", "repeat"]) byId(route).onclick = () => send(route);
byId("table").onfocus = pause;
byId("table").onchange = ({target}) => act("act", {line: `the picture shows ${target.value}`});
byId("undo").onclick = async () => {
  if (!earlier.length) return;
  const [scenario, step] = earlier.at(-1);
  show(await request("run", {scenario}), step, earlier.slice(0, -1));
};
byId("save").onclick = () => download(player.story.scenario, "txt");
byId("record").onclick = async () => {
  const response = await request("record");
  if (response) download(response.page, "html");
};
byId("show-menu").onclick = () => {
  pause();
  showProblem("");
  byId("menu").showModal();
};
byId("open").onchange = async ({target}) => {
  if (target.files.length) await openScenario(await target.files[0].text());
  target.value = "";
};

Object.assign(player, {replicaActions, onSeek: drawChoices});
seek(player.step);

// A reload changes nothing. Until the saved run is back, the page must not replace it with its first one.
const saved = JSON.parse(sessionStorage.getItem(location.pathname));
let isRestored = !saved;
window.addEventListener("pagehide", () => {
  if (!isRestored && !earlier.length) return;
  const fields = FIELDS.map(id => byId(id).value), isMenuOpen = byId("menu").open;
  sessionStorage.setItem(location.pathname, JSON.stringify({scenario: player.story.scenario, step: player.step, earlier, fields, isMenuOpen}));
});
if (saved) {
  isRestored = show(await request("run", {scenario: saved.scenario}), saved.step, saved.earlier);
  FIELDS.forEach((id, index) => { byId(id).value = saved.fields[index]; });
}
if (saved ? saved.isMenuOpen : menu.is_open) byId("menu").showModal();
