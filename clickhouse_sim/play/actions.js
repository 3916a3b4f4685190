// The user's actions. Each is a line of a scenario; the server runs it and returns the new story.
import {element, withProperties} from "../../web/dom.js";
import {byId, load, pause, play, player, seek} from "../reports/story/player.js";

const SLOW_SECONDS = 30;
const {menu} = player.story;
const earlier = [];  // the story and the step before each action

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
  for (const details of document.querySelectorAll(".actions details")) if (details !== except) details.open = false;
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

function listTargets() {
  const target = byId("target"), chosen = target.value;
  const names = player.steps[0].picture.replicas.map(replica => replica.name);
  target.replaceChildren(...names.map(name => new Option(name, name, false, name === chosen)));
  byId("undo").disabled = !earlier.length;
}

function replaceStory(story, step) {
  earlier.push([player.story, player.step]);
  load(story, step);
  listTargets();
}

async function act(route, parameters) {
  const step = player.step, story = await request(route, parameters);
  if (!story) return;
  replaceStory(story, step + 1);
  if (player.step < player.steps.length - 1) play();
}

async function openScenario(scenario, step = 0) {
  const story = await request("run", {scenario});
  if (!story) return;
  replaceStory(story, step);
  byId("menu").close();
  document.activeElement.blur();  // so that the space bar plays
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
byId("client").addEventListener("focusin", pause);
byId("client").addEventListener("submit", event => {
  event.preventDefault();
  act("act", {line: `alice begins to ask ${byId("target").value}: ${byId("sql").value}`});
});
for (const route of ["insert", "repeat"]) byId(route).onclick = () => act(route, {replica: byId("target").value});
byId("undo").onclick = () => {
  showProblem("");
  load(...earlier.pop());
  listTargets();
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

player.replicaActions = replicaActions;
seek(player.step);
listTargets();

// A reload keeps what was played.
const reloaded = JSON.parse(sessionStorage.getItem(location.pathname));
window.addEventListener("pagehide", () => {
  if (earlier.length) sessionStorage.setItem(location.pathname, JSON.stringify([player.story.scenario, player.step]));
  else sessionStorage.removeItem(location.pathname);
});
if (reloaded) openScenario(...reloaded);
else if (menu.is_open) byId("menu").showModal();
