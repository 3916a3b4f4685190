// The views of one table: its log, replicas, parts and znodes, and the list of its pending entries.
import {advice, causeList, coverage, heading} from "./cluster.js";
import {badge, caution, choice, counted, disclosure, element, fetchDocument, grid, joined, keyed, link, note, number, pager, row, shortName, textFilter, utc, withProperties} from "./dom.js";
import {blockIds, entryLine, listNote, scrolling, section, sharedLog} from "./drawing.js";

function queueGroup(group, replica, table) {
  const verdicts = Object.entries(group.verdicts).map(([verdict, count]) => badge(verdict, `${number(count)} ${verdict}`));
  const entries = group.rows.map((entry, index) => keyed(entry.name, element("div.entry",
    entry.reason !== group.rows[index - 1]?.reason && [caution(entry), note(entry.reason)],
    entryLine(entry))));
  const all = link({view: "entries", table, replica: replica.name, cause: group.cause},
    group.total > group.rows.length ? `All ${number(group.total)} entries` : "Details");
  return disclosure(`queue ${replica.name} ${group.cause}`, replica.groups.length <= 2,
    [element("b", group.cause), " ", joined(verdicts, " ")], entries, element("p.more", all));
}

function replicaCard(replica, table) {
  const pool = name => replica.pools ? replica.pools[name].join(", ") || "idle" : "unknown";
  const facts = {
    "Log": replica.pointer === null ? "unknown" : replica.uncopied ? `${number(replica.uncopied)} to copy` : "all copied",
    "Fetch pool": pool("fetch"),
    "Merge pool": pool("merge"),
    "Mutations": replica.mutations.length && `${replica.mutations.length} unfinished, from ${replica.mutations[0]}`,
    "Queue": replica.queue.gap ? `unknown: ${replica.queue.gap}` : replica.queue.total ? number(replica.queue.total) : "empty",
  };
  return keyed(replica.name, element("section",
    element("h2", replica.name, " ", badge(replica.state)),
    element("dl", Object.entries(facts).map(([name, value]) => value && [element("dt", name), element("dd", value)])),
    replica.groups.map(group => queueGroup(group, replica, table))));
}

const unregisteredCard = name => keyed(name, element("section",
  element("h2", name, " ", badge("lost", "no znodes")),
  note("Its server has the table, but the znodes do not list this replica, so it has no queue and copies no log.")));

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

function partitionList(list, replicaNames, route) {
  const elsewhere = list.pages_with_expected.filter(page => page !== list.page);
  return element("div#parts",
    pager(list, route),
    elsewhere.length > 0 && note("Other pages with expected parts: ", joined(elsewhere.map(page => link({...route, page}, number(page))), ", ")),
    list.rows.map(each => keyed(each.id, partitionChart(each, replicaNames))),
    !list.total && note("No parts were found."),
    pager(list, route));
}

function znodeTree(table, path, {name, children, preview}) {
  const body = element("div");
  const summary = element("summary", element("code", name), " ", element("small", children ? `(${children})` : preview));
  const details = element("details.lazy", summary, body);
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

export function tablePage(table, route, overview) {
  const names = table.replicas.map(replica => replica.name);
  const others = overview.groups.filter(group => !table.groups.some(own => own.kind === group.kind) && group.places.rows.some(place => place.path !== table.path));
  const legend = [element("i.present"), " present ", element("i.expected"), " expected from the queue or log"];
  return [
    heading(table.name, " ", element("small", table.name !== table.path && table.path)),
    coverage(overview.unchecked, table.limits),
    causeList(table.groups, overview, {here: table.path}),
    others.length > 0 && element("p.back", link({view: "overview"}, `${counted(others.length, "other cause")} outside this table`)),
    element("div.panels",
      section("#log", "Shared log", "newest first; a replica has copied what is below its pointer", scrolling("Shared log", sharedLog(table.log, table.replicas))),
      element("div#replicas", table.replicas.map(replica => replicaCard(replica, table.path)), table.unregistered.map(unregisteredCard)),
      section(".wide", "Parts by block number", legend, partitionList(table.partitions, names, route)),
      section("#ids", "Deduplication ids", "newest first", scrolling("Deduplication ids", blockIds(table.ids))),
      section("#znodes", "Znodes", "reopen a node to refresh it",
        element("div.scroll", withProperties(znodeTree(table.path, table.path, {name: table.path}), {open: true})))),
  ];
}

export function entriesPage(list, route) {
  const {entries} = list;
  return [
    heading(link({table: list.path}, list.name), " ", element("small", "pending entries and mutations")),
    !list.is_complete && coverage(["the znodes of this table that could not be read, so this list may be incomplete"], []),
    list.remedies.length > 0 && element("section#remedies", list.remedies.map((each, index) =>
      disclosure(`remedy ${each.replica}`, !index, `Risk and remedy for ${each.cause} on ${each.replica}`, advice(each)))),
    element("section#entries",
      element("div.title", element("h2", counted(entries.total, "entry", "entries")), element("div.filters",
        choice("replica", "All replicas", list.replicas, route), choice("cause", "All causes", list.causes, route), textFilter("Filter entries"))),
      pager(entries, route),
      grid(["Entry", "Replica", "Work", "Cause", "Reason"], entries.rows.map(entry => keyed(`${entry.replica} ${entry.name}`, row(
        shortName(entry.name), entry.replica, [element("code", `${entry.type} ${entry.part}`), entry.detail && note(entry.detail)],
        [badge(entry.verdict), ` ${entry.cause}`], [caution(entry), entry.reason])))),
      pager(entries, route)),
  ];
}
