// Draws the documents of views.py. Data enters the page only as text nodes.
"use strict";

const byId = id => document.getElementById(id);
const drawn = new Map();
let overview = null;
let timer = null;
let latestRequest = 0;

function element(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const node = document.createElement(tag);
  node.classList.add(...classes);
  node.append(...children.flat().filter(Boolean));
  return node;
}

const withProperties = Object.assign;
const badge = (kind, text = kind) => element(`span.badge.${kind}`, text);
const note = text => element("p.note", text);
const row = (...cells) => element("tr", cells.map(cell => element("td", cell)));
const shortName = name => name.replace(/-0+(?=\d)/, "-");
const chosenPath = () => new URLSearchParams(location.hash.slice(1)).get("table");

function listNote(list, whenEmpty) {
  if (list.gap) return note(`Incomplete: ${list.gap}.`);
  if (list.total > list.rows.length) return note(`Showing ${list.rows.length} of ${list.total.toLocaleString()}.`);
  return !list.total && whenEmpty && note(whenEmpty);
}

// Redraws only after a change, and keeps scroll positions and open findings.
function draw(id, data, build) {
  const text = JSON.stringify(data);
  if (drawn.get(id) === text) return;
  drawn.set(id, text);
  const keyed = () => [...byId(id).querySelectorAll("details, .scroll")].filter(node => node.key);
  const states = new Map(keyed().map(({key, open, scrollTop}) => [key, {open, scrollTop}]));
  byId(id).replaceChildren(...build(data).filter(Boolean));
  for (const node of keyed()) withProperties(node, states.get(node.key));
}

async function fetchDocument(name, parameters = {}) {
  const response = await fetch(`${name}?${new URLSearchParams(parameters)}`);
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

function findingList(findings) {
  if (!findings.length) return [badge("active", "No findings")];
  return findings.map(finding => {
    const advice = Object.entries({Setting: finding.setting, Remedy: finding.remedy, Risk: finding.risk});
    const details = element("details",
      element("summary", badge(finding.severity), " ", element("b", finding.kind), " ", finding.evidence),
      advice.map(([name, text]) => text && element("p", element("b", `${name}: `), text)));
    return withProperties(details, {key: `${finding.kind} ${finding.replica}`});
  });
}

function sharedLog([log, replicas]) {
  let unplaced = replicas.filter(replica => replica.pointer !== null);
  const pointersAbove = number => {
    const here = unplaced.filter(replica => replica.pointer > number);
    unplaced = unplaced.filter(replica => replica.pointer <= number);
    const badges = here.map(replica => badge(replica.state, `${replica.name} at ${replica.pointer}`));
    return here.length && element("tr.pointer", withProperties(element("td", badges), {colSpan: 4}));
  };
  const rows = [...log.rows].reverse().flatMap(entry => [
    pointersAbove(Number(entry.name.slice(-10)) || 0),
    withProperties(row(shortName(entry.name), entry.type, entry.part || entry.detail, entry.source && `by ${entry.source}`), {title: entry.detail}),
  ]);
  return [element("table", rows, pointersAbove(-Infinity)), listNote(log, "The log is empty.")];
}

function replicaCard(replica) {
  const pool = name => replica.pools ? replica.pools[name].join(", ") || "idle" : "unknown";
  const facts = {
    "Log": replica.pointer === null ? "unknown" : replica.uncopied ? `${replica.uncopied} to copy` : "all copied",
    "Fetch pool": pool("fetch"),
    "Merge pool": pool("merge"),
    "Mutations": replica.mutations.length && `${replica.mutations.length} unfinished, from ${replica.mutations[0]}`,
    "Queue": replica.queue.gap ? "unknown" : String(replica.queue.total || "empty"),
  };
  const entries = replica.queue.rows.map(entry => element("div.entry",
    badge(entry.verdict), ` ${shortName(entry.name)}`, element("code", `${entry.type} ${entry.part}`), note(entry.reason)));
  return element("section",
    element("h2", replica.name, " ", badge(replica.state)),
    element("dl", Object.entries(facts).flatMap(([name, value]) => value ? [element("dt", name), element("dd", value)] : [])),
    withProperties(element("div.scroll", entries, listNote(replica.queue)), {key: replica.name}));
}

// Widths are logarithmic, so that a new one-block part stays visible next to a part of a million blocks.
function blockPositions(parts) {
  const edges = [...new Set(parts.flatMap(part => [part.from, part.to]))].sort((a, b) => a - b);
  let total = 0;
  const offsets = new Map(edges.map((edge, index) => [edge, total += index && 1 + Math.log2(edge - edges[index - 1])]));
  return edge => 100 * offsets.get(edge) / Math.max(total, 6);
}

function partitionChart(partition, replicaNames) {
  const position = blockPositions(partition.parts);
  const bar = part => {
    const isCovered = part.state === "expected" && partition.parts.some(other =>
      other !== part && other.replica === part.replica && other.from < part.to && part.from < other.to);
    const node = withProperties(element(`span.${part.state}`, !isCovered && part.name), {title: `${part.name}: ${part.state}`});
    withProperties(node.style, {left: `${position(part.from)}%`, width: `${position(part.to) - position(part.from)}%`});
    return node;
  };
  return element("div.partition", element("small.wide", `Partition ${partition.id}`), replicaNames.flatMap(name => [
    element("span", name), element("div.track", partition.parts.filter(part => part.replica === name).map(bar)),
  ]));
}

function znodeTree(table, path, {name, children, preview}) {
  const body = element("div");
  const summary = element("summary", element("code", name), " ", element("small", children ? `(${children})` : preview));
  const details = element("details", summary, body);
  details.addEventListener("toggle", async () => {
    if (!details.open) return;
    try {
      const node = await fetchDocument("znode", {table, path});
      const {version, mtime, ephemeral_owner: owner} = node.stat;
      const session = owner === "0" ? "" : `, session 0x${BigInt.asUintN(64, BigInt(owner)).toString(16)}`;
      body.replaceChildren(element("div",
        mtime !== "0" && note(`version ${version}, modified ${utc(mtime / 1000)}${session}`),
        node.value && element("pre", node.value),
        node.rows.map(child => znodeTree(table, `${path.replace(/\/$/, "")}/${child.name}`, child)),
        listNote(node)));
    } catch (error) {
      body.replaceChildren(note(error.message));
    }
  });
  return details;
}

function utc(seconds) {
  return `${new Date(seconds * 1000).toISOString().slice(0, 19).replace("T", " ")} UTC`;
}

function drawTable(table) {
  draw("log", [table.log, table.replicas.map(({name, pointer, state}) => ({name, pointer, state}))], sharedLog);
  draw("replicas", table.replicas, replicas => replicas.map(replicaCard));
  draw("parts", [table.partitions, table.replicas.map(replica => replica.name)], ([partitions, names]) => [
    ...partitions.rows.map(each => partitionChart(each, names)), listNote(partitions, "No parts were found."),
  ]);
  draw("ids", table.ids, ids => [
    element("table", ids.rows.map(each => withProperties(row(each.id, each.part), {title: each.directory}))),
    listNote(ids, "There are no ids."),
  ]);
  draw("znodes", table.path, path => [withProperties(znodeTree(path, path, {name: path}), {open: true})]);
  draw("limits", table.limits, limits => limits.map(note));
}

function drawTableChoice() {
  const label = table => `${table.name} · ${table.path}${table.severity ? ` (${table.severity})` : ""}`;
  const wanted = byId("filter").value.toLowerCase();
  const shown = overview.tables.filter(table => table.path === chosenPath() || label(table).toLowerCase().includes(wanted));
  draw("tables", shown, tables => tables.map(table => new Option(label(table), table.path)));
  if (byId("tables").value !== chosenPath()) byId("tables").value = chosenPath();
  byId("filter").hidden = overview.tables.length < 10;
}

async function load(request) {
  overview = await fetchDocument("overview");
  const chosen = overview.tables.find(table => table.path === chosenPath()) ?? overview.tables[0];
  if (chosen) history.replaceState(null, "", `#${new URLSearchParams({table: chosen.path})}`);
  const table = chosen && await fetchDocument("table", {path: chosen.path});
  if (request !== latestRequest) return;
  if (table) {
    chosen.severity = table.findings[0]?.severity;  // the overview may be older
    drawTable(table);
  }
  drawTableChoice();
  draw("findings", [...table?.findings ?? [], ...overview.findings], findingList);
  document.querySelector("main").hidden = !table;
  byId("live").hidden = !overview.refresh;
  byId("status").textContent = `${overview.refresh ? "Live" : "Snapshot"}: ${overview.source}${table ? `, ${utc(table.time)}` : ""}`;
}

async function refresh() {
  const request = ++latestRequest;
  const problem = await load(request).then(() => "", error => `Cannot refresh, so the data below is out of date: ${error.message}`);
  withProperties(byId("error"), {textContent: problem, hidden: !problem});
  document.body.classList.toggle("stale", Boolean(problem));
  schedule();
}

function schedule() {
  clearTimeout(timer);
  const seconds = overview?.refresh ?? 5;
  if (seconds) timer = setTimeout(() => (byId("pause").checked || document.hidden ? schedule() : refresh()), 1000 * seconds);
}

byId("tables").addEventListener("change", event => { location.hash = new URLSearchParams({table: event.target.value}); });
byId("filter").addEventListener("input", drawTableChoice);
window.addEventListener("hashchange", refresh);
refresh();
