// The views of the whole cluster: the overview, one cause, a DDL log and the search.
import {badge, caution, choice, counted, disclosure, element, grid, joined, keyed, link, note, number, pager, row, shortName, textFilter, utc, withProperties} from "./dom.js";

const UNITS = {entries: ["entry", "entries"], mutations: ["mutation"], tasks: ["DDL task"]};
const TABLES_PER_PAGE = 25, SEPARATE_STATEMENTS = 5, UNSCROLLED_STEPS = 12;

export const heading = (...text) => element("h1", text);
const some = names => names.length > 4 ? `${names.slice(0, 3).join(", ")} and ${number(names.length - 3)} more` : names.join(", ");

function placeLink({path, name}, overview) {
  if (overview.tables.some(table => table.path === path)) return link({table: path}, name || path);
  return overview.ddl.some(log => log.path === path) ? link({ddl: path}, path) : name || path;
}

// A click selects one statement, or a whole long script.
const statements = code => code.length > SEPARATE_STATEMENTS
  ? [element("pre.script", code.join("\n")), note(`${number(code.length)} statements. Click them to select all.`)]
  : code.map(line => element("pre", line));

function stepList(steps) {
  const items = steps.map(step => element("li", step.text, statements(step.code)));
  if (steps.length > UNSCROLLED_STEPS) return [note(`${number(steps.length)} steps. Scroll the list to see all.`), element("ol.long", items)];
  return steps.length > 0 && element(steps.length > 1 ? "ol" : "ol.single", items);
}

// In `before`, a line that begins with two spaces is a statement.
const choiceText = choice => [
  choice.before.map(line => line.startsWith("  ") ? element("pre", line.slice(2)) : element("div", line)),
  stepList(choice.steps),
  choice.note && element("div", choice.note),
].flat().filter(Boolean);

const alternative = choice => element("div.alternative",
  element("b", `${choice.condition}${choice.steps.length ? ":" : ","}`),
  choice.risk && element("div.risk", choice.risk), choiceText(choice));

export function advice(item) {
  const first = choiceText(item.first_choice), hasFirstSteps = item.first_choice.steps.length > 0;
  const facts = {
    Setting: item.setting && element("code", item.setting),
    Risk: item.risk && element("div.risk", item.risk),
    Remedy: first.length > 0 && first,
    "Try it first": item.rehearsal && withProperties(element("pre.rehearsal", item.rehearsal),
      {title: "Runs this table's remedies in the simulator. Add credentials if the cluster needs them."}),
    Alternatives: item.choices.length > 0 && [
      note(`${hasFirstSteps ? "These are not further steps. " : ""}Choose one only if its condition holds.`),
      item.choices.map(alternative)],
  };
  return element("dl.advice", Object.entries(facts).map(([name, value]) => value && [element("dt", name), element("dd", value)]));
}

const subjectOf = finding => [finding.table || finding.zookeeper_path, finding.replica].filter(Boolean).join(" on ");

// `here` is the path that the view is about, which need not be named again.
function causeCard(group, overview, {key = `${group.kind} ${group.severity}`, open = true, here}) {
  const [first] = group.rows, {places} = group;
  const isPartial = group.total > group.rows.length;
  const where = places.total > places.rows.length
    ? [link(group.total > 1 ? {cause: group.kind} : {view: "overview", filter: group.kind}, counted(places.total, places.tables === places.total ? "table" : "place"))]
    : joined(places.rows.filter(place => place.path !== here).map(place => placeLink(place, overview)), ", ");
  const blocked = Object.entries(group.blocked).map(([unit, count]) => counted(count, ...UNITS[unit])).join(", ");
  const example = places.total > 1 && (first.table || first.zookeeper_path);
  const explained = Object.entries(group.explains).map(([kind, count]) => `${kind} (${number(count)})`);
  const isHarmful = group.risks_rows || blocked;
  return keyed(key, element(`article.cause.is-${group.severity}${isHarmful ? ".harmful" : ""}`,
    element("div.title",
      element("h3", badge(group.severity), " ", element("b", group.kind),
        group.replicas.length > 0 && ` on ${some(group.replicas)}`, where.length > 0 && [" in ", where]),
      element("strong.harm", joined([group.risks_rows && "Rows lost or at risk", blocked && `${blocked} blocked`], " · "))),
    caution(first),
    element("p", example && element("span.note", `${example}: `), first.evidence),
    explained.length > 0 && note("Explains ", joined(explained, ", ")),
    (group.rows.length > 1 || first.remedy || first.setting) && disclosure(`remedy ${key}`, open,
      `Risk and remedy${group.total > 1 && subjectOf(first) ? ` for ${subjectOf(first)}` : ""}`,
      group.rows.map((finding, index) => [index > 0 && element("div.next", caution(finding), subjectOf(finding) && element("b", `${subjectOf(finding)}: `), finding.evidence), advice(finding)])),
    isPartial && element("p.more", link({cause: group.kind}, `All ${counted(group.total, "finding")}, each with its remedy`))));
}

// The style sheet swaps the two while the data is old.
const allClear = (text, withdrawn) => [element("span.all-clear", text), element("span.withdrawn", withdrawn)];

export function causeList(groups, overview, options = {}) {
  const cards = groups.map(group => causeCard(group, overview, options));
  return element("div#findings", cards, !groups.length && element("section", allClear(
    [element("b", "No findings"), " in what was checked."],
    [element("b", "Unknown."), " The last read found nothing wrong, but it is no longer current."])));
}

export function coverage(unchecked, limits) {
  return unchecked.length + limits.length > 0 && element("aside#limits",
    unchecked.length > 0 && element("p", element("b", "Not checked: "), `${unchecked.join("; ")}.`),
    limits.map(limit => element("p", element("b", "Limit of this source: "), limit)));
}

const kindBadges = kinds => Object.keys(kinds).length
  ? joined(Object.entries(kinds).map(([kind, severity]) => badge(severity, kind)), " ") : element("span.note", allClear("no findings", "unknown"));

function tableList(tables, route) {
  const words = (route.filter ?? "").toLowerCase().split(/\s+/);
  const kept = tables.filter(table => {
    const text = [table.name, table.path, ...Object.keys(table.kinds)].join(" ").toLowerCase();
    return words.every(word => text.includes(word));
  });
  const pages = Math.ceil(kept.length / TABLES_PER_PAGE), page = Math.max(1, Math.min(parseInt(route.page) || 1, pages));
  return element("section#tables",
    element("div.title", element("h2", "Tables ", element("small", "the most harmed first")), textFilter("Filter tables")),
    grid(["Table", "Findings", "Working replicas", "Pending", "Path"], kept.slice((page - 1) * TABLES_PER_PAGE, page * TABLES_PER_PAGE).map(table =>
      keyed(table.path, row(link({table: table.path}, table.name), kindBadges(table.kinds), `${table.working} of ${table.replicas}`,
        table.pending ? link({view: "entries", table: table.path}, number(table.pending)) : table.is_complete ? "0" : "unknown",
        element("code", table.path))))),
    !kept.length && note("No table matches."), pager({page, pages}, route));
}

function shortList(id, title, columns, items, cells) {
  const shown = items.slice(0, TABLES_PER_PAGE);
  return items.length > 0 && element(`section#${id}`, element("h2", title), grid(columns, shown.map(item => row(...cells(item)))),
    items.length > shown.length && note(`${number(items.length - shown.length)} more are not shown.`));
}

const shardLists = ({shards, send_queues, part_moves}) => [
  shortList("send-queues", "Send queues", ["Server", "Distributed table", "To", "Files", "Broken", "Errors", "Sends"], send_queues, queue =>
    [queue.server, queue.table, queue.destination, number(queue.data_files), number(queue.broken_data_files), number(queue.error_count), queue.is_blocked ? "stopped" : "on"]),
  shortList("part-moves", "Unfinished part moves", ["From", "Part", "To", "State"], part_moves, move =>
    [link({table: move.path}, move.path), move.part, element("code", move.to_shard), `${move.state}${move.rollback ? ", rolling back" : ""}`]),
  shortList("shards", "Shards", ["Table", "Replicas of each shard"], shards, table =>
    [table.name, element("span", joined(table.shards.map(shard => link({table: shard.path}, some(shard.replicas))), " | "))]),
];

const withoutTables = () => element("section#hint",
  element("h2", "There are no replicated tables"),
  element("p", "In a local cluster, create one, and it appears here:"),
  element("pre", `chsim sql "CREATE TABLE t (id UInt64) ENGINE = ReplicatedMergeTree('/clickhouse/tables/{shard}/t', '{replica}') ORDER BY id"`),
  element("p", "For another cluster, check the address, the chroot and the user's grants."));

export function overviewPage(overview, route) {
  const {tables, ddl, groups} = overview;
  const logs = ["DDL queue", "Replicated database"].map(name => [ddl.filter(log => log.name === name).length, name]);
  const read = [counted(tables.length, "table"), ...logs.filter(([count]) => count).map(each => counted(...each))];
  return [
    heading(groups.length ? counted(groups.length, "cause") : "Overview", " ",
      element("small", `${read.join(" and ")} checked${groups.length > 1 ? "; the most harmful cause first" : ""}`)),
    coverage(overview.unchecked, overview.limits),
    !tables.length && groups.every(group => group.kind === "no-tables") && withoutTables(),
    causeList(groups, overview),
    ddl.length > 0 && element("section#ddl", element("h2", "DDL queues and Replicated databases"),
      grid(["Path", "Findings", "Type", "Hosts", "Unfinished tasks"], ddl.map(log => keyed(log.path,
        row(link({ddl: log.path}, log.path), kindBadges(log.kinds), log.name, number(log.hosts), `${number(log.unfinished)} of ${number(log.tasks)}`))))),
    ...shardLists(overview),
    tables.length > 0 && tableList(tables, route),
  ];
}

export function causePage(list, route, overview) {
  const card = group => causeCard(group, overview, {key: `${group.rows[0].zookeeper_path} ${group.replicas}`, open: list.total <= 3});
  return [
    heading(route.cause, " ", element("small", counted(list.total, "finding"), route.path && ` in ${route.path}`)),
    element("div#findings", list.rows.map(card)),
    pager(list, route),
  ];
}

function taskStates(task) {
  const done = task.hosts.filter(host => host.state === "done").map(host => host.name);
  return [
    task.hosts.filter(host => host.state !== "done").map(host =>
      element("div", badge(host.state), ` ${host.name}`, caution(host), host.message && note(host.message))),
    done.length > 0 && withProperties(element("div", badge("done"), ` ${some(done)}`), {title: done.join(", ")}),
  ];
}

export function ddlPage(log, route, overview) {
  const isDatabase = log.name !== "DDL queue", counts = ["running", "pending", "failed", "done"];
  return [
    heading(log.name, " ", element("small", log.path)),
    coverage(overview.unchecked, []),
    causeList(log.groups, overview, {here: log.path}),
    element("section#hosts", element("h2", isDatabase ? "Replicas" : "Hosts"),
      grid(["Name", "Session", ...isDatabase ? ["log_ptr"] : [], "Running", "Pending", "Failed", "Done"], log.hosts.map(host => keyed(host.name, row(
        host.name, host.state === "unknown" ? element("span.note", "not recorded") : badge(host.state),
        ...isDatabase ? [`${host.log_ptr ?? "unknown"} of ${log.max_log_ptr ?? "unknown"}`] : [], ...counts.map(state => number(host[state]))))))),
    element("section#tasks",
      element("div.title", element("h2", counted(log.tasks.total, "task"), " ", element("small", "unfinished ones first, then the newest")),
        element("div.filters", choice("state", "Any state", [...counts, "skipped", "unknown"], route), textFilter("Filter tasks"))),
      grid(["Task", "Created", "Statement", "State"], log.tasks.rows.map(task => keyed(task.name,
        row(shortName(task.name), task.time > 0 && utc(task.time), task.problem ? `Cannot be decoded: ${task.problem}.` : element("code", task.query), taskStates(task))))),
      pager(log.tasks, route)),
  ];
}

export function searchPage({sections}, route) {
  const hit = each => row(link(each.route, shortName(each.name)), each.place, [caution(each), each.detail]);
  return [
    heading("Search ", element("small", route.q)),
    route.section && element("p.back", link({q: route.q}, "All kinds of results")),
    ...sections.map(section => keyed(section.name, element("section.results",
      element("h2", section.name, " ", element("small", number(section.total))),
      element("table.grid", section.rows.map(hit)),
      route.section ? pager(section, route) : section.pages > 1 && element("p.more", link({q: route.q, section: section.name}, `All ${number(section.total)}`))))),
    !sections.length && element("section", "Nothing matches. Log entries that all replicas have copied, deduplication ids and other znodes are not searched."),
  ];
}
