// Builds and updates elements. Data enters the page only as text nodes and attribute values.

// The selector is tag#id.class.class.
export function element(selector, ...children) {
  const [name, ...classes] = selector.split(".");
  const [tag, id] = name.split("#");
  const node = Object.assign(document.createElement(tag), id && {id});
  if (classes.length) node.classList.add(...classes);
  node.append(...children.flat(Infinity).filter(Boolean));
  return node;
}

export const withProperties = Object.assign;
export const number = count => count.toLocaleString("en");
export const counted = (count, one, many = `${one}s`) => `${number(count)} ${count === 1 ? one : many}`;
export const joined = (items, separator) => items.filter(Boolean).flatMap((item, index) => index ? [separator, item] : [item]);
export const shortName = name => name.replace(/-0+(?=\d)/, "-");
export const utc = seconds => `${new Date(seconds * 1000).toISOString().slice(0, 19).replace("T", " ")} UTC`;
export const badge = (kind, text = kind) => element(`span.badge.${kind}`, text);
export const note = (...text) => element("p.note", text);
export const caution = item => item.caution && element("p.caution", item.caution);
export const row = (...cells) => element("tr", cells.map(cell => element("td", cell)));
export const query = route => new URLSearchParams(Object.entries(route).filter(([, value]) => value));
export const link = (route, ...text) => withProperties(element("a", text), {href: `#${query(route)}`});

// Identifies a node among its siblings, so that it survives a refresh that reorders them.
export function keyed(key, node) {
  node.dataset.key = key;
  return node;
}

export const disclosure = (key, open, summary, ...body) =>
  keyed(key, withProperties(element("details", element("summary", summary), body), {open}));

// In a narrow window the rows become blocks, and each cell shows its column's name.
export function grid(columns, rows) {
  for (const each of rows) columns.forEach((name, index) => { each.children[index].dataset.column = name; });
  return rows.length > 0 && element("table.grid", element("thead", element("tr", columns.map(name => element("th", name)))), element("tbody", rows));
}

export function pager(list, route) {
  const step = (page, text) => keyed(text, page >= 1 && page <= list.pages && page !== list.page
    ? link({...route, page}, text) : element("span.note", text));
  return list.pages > 1 && element("nav.pager",
    step(1, "First"), step(list.page - 1, "Previous"), element("span", `Page ${number(list.page)} of ${number(list.pages)}`),
    step(list.page + 1, "Next"), step(list.pages, "Last"));
}

// A field's name is its parameter in the URL. page.js keeps the two equal.
export const textFilter = label => withProperties(element("input"), {type: "search", name: "filter", placeholder: label, ariaLabel: label});

export function choice(name, label, values, route) {
  const options = [...new Set([...values, route[name]])].filter(Boolean).map(value => new Option(value, value));
  return keyed(name, withProperties(element("select", new Option(label, ""), options), {name, ariaLabel: name}));
}

export async function fetchDocument(name, parameters = {}) {
  const response = await fetch(`${name}?${query(parameters)}`);
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

function byIdentity(nodes) {
  const counts = new Map();
  return new Map([...nodes].map(node => {
    const name = `${node.nodeName} ${node.dataset?.key ?? `${node.id} ${node.classList?.[0]}`}`;
    counts.set(name, (counts.get(name) ?? 0) + 1);
    return [`${name} ${counts.get(name)}`, node];
  }));
}

// Changes the children of `parent` in place, which keeps focus, selection, scroll positions and open groups.
export function patch(parent, children) {
  const existing = byIdentity(parent.childNodes), wanted = byIdentity(children);
  for (const [identity, node] of existing) if (!wanted.has(identity)) node.remove();
  let next = parent.firstChild;
  for (const [identity, fresh] of wanted) {
    const node = existing.get(identity) ?? fresh;
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
    if (node !== fresh) update(node, fresh);
  }
}

function update(node, fresh) {
  if (node.nodeType === Node.TEXT_NODE) {
    if (node.data !== fresh.data) node.data = fresh.data;
    return;
  }
  if (node.classList.contains("lazy")) return;  // it loads its own content
  for (const name of new Set([...node.getAttributeNames(), ...fresh.getAttributeNames()])) {
    const value = fresh.getAttribute(name);
    if (name === "open" || value === node.getAttribute(name)) continue;
    if (name === "style") node.style.cssText = value ?? "";  // the content security policy forbids the attribute
    else if (value === null) node.removeAttribute(name);
    else node.setAttribute(name, value);
  }
  patch(node, fresh.childNodes);
}
