// Shows the view that the URL's fragment names, and refreshes it. The documents come from documents.py.
import {causePage, ddlPage, overviewPage, searchPage} from "./cluster.js";
import {fetchDocument, number, patch, query, utc, withProperties} from "./dom.js";
import {entriesPage, tablePage} from "./table.js";

// documents.py explains the pulse and the lifetime. A busy machine may delay either by the slack.
const PULSE_SECONDS = 5, SLACK_SECONDS = 7;

const byId = id => document.getElementById(id);
const main = document.querySelector("main");
const currentRoute = () => Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
const groups = () => [...main.querySelectorAll("details[data-key]")];
const visited = new Map();  // the scroll position and open groups of each view that was left
let shown = {};
let reading = null;  // the source of the shown data, when it was read, its lifetime, and whether a later read failed
let problem = "";  // why the last refresh failed
let contact = {at: 0, error: ""};  // when the last successful pulse was sent, and why a later one failed
let interval = 5;
let timer = null;
let latestRequest = 0;

// `name` differs between views, but not between the filters and pages of one.
function viewOf(route) {
  const view = (document, subject, build) => ({name: `${document} ${subject}`, document, parameters: {path: subject, ...route}, build});
  if (route.q) return view("search", route.section, searchPage);
  if (route.ddl) return view("ddl", route.ddl, ddlPage);
  if (route.table) return route.view === "entries" ? view("entries", route.table, entriesPage) : view("table", route.table, tablePage);
  if (route.cause) return {...view("cause", route.path, causePage), name: `cause ${route.cause} ${route.path}`};
  return view(null, null, overviewPage);
}

// An only table or DDL log is opened at once, unless that would hide a finding.
function firstRoute({tables, ddl, findings}) {
  if (tables.length === 1 && !findings.length) return {table: tables[0].path};
  const isOnlyLog = !tables.length && ddl.length === 1 && findings.every(each => each.zookeeper_path === ddl[0].path);
  return isOnlyLog ? {ddl: ddl[0].path} : {view: "overview"};
}

function draw(name, route, nodes) {
  const focused = document.activeElement, isNewView = name !== shown.name, isNewPage = route.page !== shown.page;
  if (isNewView) {
    visited.set(shown.name, {top: scrollY, open: new Map(groups().map(node => [node.dataset.key, node.open]))});
    main.replaceChildren();
  }
  patch(main, nodes.filter(Boolean));
  shown = {name, page: route.page};
  for (const field of main.querySelectorAll("[name]")) setField(field, route[field.name]);
  setField(byId("search"), route.q);
  document.title = `${main.querySelector("h1")?.textContent ?? "Error"} · chsim ui`;
  if (isNewView) {
    const {top = 0, open} = visited.get(name) ?? {};
    for (const node of groups()) node.open = open?.get(node.dataset.key) ?? node.open;
    scrollTo(0, top);
  } else if (isNewPage && route.page) {
    const list = main.querySelector(".pager")?.parentElement;
    if (list?.getBoundingClientRect().top < 0) list.scrollIntoView();
  }
  if (focused !== document.activeElement) (focused.isConnected ? focused : main).focus({preventScroll: true});
}

function setField(field, value = "") {
  if (field.value !== value) field.value = value;
}

// fetch raises a TypeError if no response came. So does a bug in a view, which is why only requests are wrapped.
const request = (name, parameters) => fetchDocument(name, parameters).catch(error => {
  throw error instanceof TypeError ? new Error("chsim ui has stopped. Start it again, and open the URL that it prints.") : error;
});

// `readAt` is by this browser's clock. It counts from the request, so a late response cannot look recent.
async function fetchDated(name, parameters) {
  const requested = Date.now(), data = await request(name, parameters);
  return {...data, readAt: data.time ? requested - 1000 * (data.now - data.time) : Infinity};
}

const secondsSince = time => Math.max(0, (Date.now() - time) / 1000);
const pulseSeconds = () => Math.min(interval, PULSE_SECONDS);
const isPaused = () => byId("pause").checked || document.hidden;

// Returns why the shown data is no longer current, or "".
function doubt() {
  if (!reading || !interval) return "";
  if (contact.error) return contact.error;
  if (secondsSince(Math.max(contact.at, reading.readAt)) > pulseSeconds() + SLACK_SECONDS) {
    return isPaused() ? "the page is paused." : `there is no response from ${reading.source}, or from chsim ui.`;
  }
  return secondsSince(reading.readAt) > reading.lifetime + SLACK_SECONDS ? `the next read of ${reading.source} is overdue.` : "";
}

// Runs on a timer of its own, because a request to a frozen cluster or server never ends.
function showState() {
  const reason = doubt(), banner = problem || (reason && `The data below is out of date: ${reason}`);
  patch(withProperties(byId("error"), {hidden: !banner}), banner ? [new Text(banner)] : []);
  if (!reading) return;
  const isOld = interval > 0 && Boolean(reading.hasFailed || reason);
  const status = interval
    ? `${isOld ? "Not current" : "Live"}: ${reading.source}, read ${number(Math.floor(secondsSince(reading.readAt)))} s ago`
    : `Snapshot: ${reading.source}, ${utc(reading.time)}`;
  patch(byId("status"), [new Text(status)]);
  document.body.classList.toggle("old", isOld);
}

async function pulse() {
  if (!interval || isPaused()) return;
  const sent = Date.now(), hadFailed = contact.error;
  try {
    await request("pulse");
    contact = {at: sent, error: ""};
    if (hadFailed) refresh();
  } catch (error) {
    contact.error = error.message;
    if (reading) reading.hasFailed = true;
  }
}

async function keepPulsing() {
  await pulse();
  if (interval) setTimeout(keepPulsing, 1000 * pulseSeconds());
}

async function load(isCurrent) {
  const overview = await fetchDated("overview");
  if (!isCurrent()) return;
  interval = overview.refresh;
  // While a new cluster is empty, the choice is left for its first table.
  if (!location.hash && (overview.tables.length || overview.ddl.some(log => log.tasks))) history.replaceState(null, "", `#${query(firstRoute(overview))}`);
  const route = currentRoute(), view = viewOf(route);
  const data = view.document ? await fetchDated(view.document, view.parameters) : overview;
  if (!isCurrent()) return;
  draw(view.name, route, view.build(data, route, overview));
  byId("live").hidden = !interval;
  // A table is read after the overview, so either can wait for both.
  const lifetime = overview.lifetime + (view.document ? data.lifetime ?? 0 : 0);
  reading = {source: overview.source, time: data.time ?? overview.time, readAt: Math.min(overview.readAt, data.readAt), lifetime};
}

async function refresh() {
  clearTimeout(timer);
  const own = ++latestRequest, isCurrent = () => own === latestRequest;
  const error = await load(isCurrent).catch(error => error);
  if (!isCurrent()) return;
  const isStale = Boolean(error) && shown.name === viewOf(currentRoute()).name;
  if (error && !isStale) draw(null, currentRoute(), []);
  problem = error ? `${isStale ? "The data below is out of date" : "Cannot show this view"}: ${error.message}` : "";
  document.body.classList.toggle("stale", isStale);
  if (error && reading) reading.hasFailed = true;
  showState();
  schedule();
}

function schedule() {
  if (interval) timer = setTimeout(() => (isPaused() ? schedule() : refresh()), 1000 * interval);
}

// Typing makes one history entry, not one for each key.
function edit(field, name, route) {
  const isContinued = field.type === "search" && currentRoute()[name];
  history[isContinued ? "replaceState" : "pushState"](null, "", `#${query(route)}`);
  latestRequest++;  // a response for the previous text must not overwrite the field
  clearTimeout(timer);
  timer = setTimeout(refresh, 150);
}

main.addEventListener("input", ({target}) => edit(target, target.name, {...currentRoute(), [target.name]: target.value, page: ""}));
byId("search").addEventListener("input", ({target}) => edit(target, "q", target.value ? {q: target.value} : {view: "overview"}));
document.addEventListener("keydown", event => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target.matches("input[type=search], select")) return;
  event.preventDefault();
  byId("search").focus();
});
history.scrollRestoration = "manual";  // the browser would restore it before the view is drawn
window.addEventListener("hashchange", refresh);
function resume() {
  showState();  // a hidden tab's timers are slowed
  if (!interval || isPaused()) return;
  pulse();
  refresh();
}
document.addEventListener("visibilitychange", resume);
byId("pause").addEventListener("change", resume);
setInterval(showState, 250);
refresh();
keepPulsing();
