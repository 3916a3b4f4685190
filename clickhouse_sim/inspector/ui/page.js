// Shows the view that the URL's fragment names, and refreshes it. The documents come from documents.py.
import {causePage, ddlPage, overviewPage, searchPage} from "./cluster.js";
import {fetchDocument, number, patch, query, utc, withProperties} from "./dom.js";
import {entriesPage, tablePage} from "./table.js";

// Data is live for the time between two reads, but at most the default with --zookeeper, and the time for a read.
const MOST_INTERVAL_SECONDS = 10, READ_SECONDS = 4;

const byId = id => document.getElementById(id);
const main = document.querySelector("main");
const currentRoute = () => Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
const groups = () => [...main.querySelectorAll("details[data-key]")];
const visited = new Map();  // the scroll position and open groups of each view that was left
let shown = {};
let reading = null;  // the source of the shown data, when it was read, and whether a later read failed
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

// `readAt` is by this browser's clock. It counts from the request, so a late response cannot look recent.
async function fetchDated(name, parameters) {
  const requested = Date.now(), data = await fetchDocument(name, parameters);
  return {...data, readAt: data.time ? requested - 1000 * (data.now - data.time) : Infinity};
}

// Runs on a timer of its own, because a request to a frozen cluster or server never ends.
function showAge() {
  if (!reading) return;
  const age = Math.max(0, (Date.now() - reading.readAt) / 1000);
  const isOld = interval > 0 && (reading.hasFailed || age > Math.min(interval, MOST_INTERVAL_SECONDS) + READ_SECONDS);
  const status = interval
    ? `${isOld ? "Not current" : "Live"}: ${reading.source}, read ${number(Math.floor(age))} s ago`
    : `Snapshot: ${reading.source}, ${utc(reading.time)}`;
  patch(byId("status"), [new Text(status)]);
  document.body.classList.toggle("old", isOld);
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
  reading = {source: overview.source, time: data.time ?? overview.time, readAt: Math.min(overview.readAt, data.readAt)};
}

async function refresh() {
  clearTimeout(timer);
  const request = ++latestRequest, isCurrent = () => request === latestRequest;
  const error = await load(isCurrent).catch(error => error);
  if (!isCurrent()) return;
  const isStale = Boolean(error) && shown.name === viewOf(currentRoute()).name;
  if (error && !isStale) draw(null, currentRoute(), []);
  const problem = error && `${isStale ? "Cannot refresh, so the data below is out of date" : "Cannot show this view"}: ${error.message}`;
  patch(withProperties(byId("error"), {hidden: !error}), error ? [new Text(problem)] : []);
  document.body.classList.toggle("stale", isStale);
  if (error && reading) reading.hasFailed = true;
  showAge();
  schedule();
}

function schedule() {
  if (interval) timer = setTimeout(() => (byId("pause").checked || document.hidden ? schedule() : refresh()), 1000 * interval);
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
document.addEventListener("visibilitychange", showAge);  // a hidden tab's timers are slowed
setInterval(showAge, 250);
refresh();
