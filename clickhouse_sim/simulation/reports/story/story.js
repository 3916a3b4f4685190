// Draws the overview of `story` in virtual time, and shows the steps of the chosen request or part.
const ROW = 16, THIN_ROW = 3, LABELLED_ROWS = 3, GAP = 6, TOP = 26, MARGIN = 130;
const [scroll, svg, names, zoom, choice] = ["scroll", "lanes", "names", "zoom", "subject"].map(id => document.getElementById(id));
const steps = [...document.querySelectorAll(".sequence li")];
const ruler = Object.assign(document.createElement("canvas").getContext("2d"), {font: "11px system-ui, sans-serif"});
let scale = 1;  // pixels per second
let chosenStep = null;

const x = seconds => 4 + seconds * scale;
const textWidth = text => ruler.measureText(text).width + 8;

function shape(parent, kind, attributes, text) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", kind);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  if (text !== undefined) element.textContent = text;
  parent.append(element);
  return element;
}

function clickable(details, action) {
  const group = shape(svg, "g", {});
  shape(group, "title", {}, details);
  group.addEventListener("click", action);
  return group;
}

// Distributes items, sorted by `left`, over rows in which they do not overlap.
function packed(items) {
  const rows = [];
  for (const item of items) {
    const row = rows.find(each => each.at(-1).right <= item.left);
    if (row) row.push(item); else rows.push([item]);
  }
  return rows;
}

// Equal faults that are too close for separate labels share one, with a count.
function faultLabels() {
  const labels = [], latest = new Map();
  for (const {step, label, who} of story.faults) {
    const text = story.lanes.some(lane => lane.who === who) ? `${who} ${label}` : label;
    const left = x(story.times[step]);
    if (!(latest.get(text)?.right > left)) {
      labels.push({text, left, right: left + textWidth(`${text} ×000`), steps: []});
      latest.set(text, labels.at(-1));
    }
    latest.get(text).steps.push(step);
  }
  return labels;
}

function drawFaults(y) {
  for (const row of packed(faultLabels())) {
    for (const fault of row) {
      const details = fault.steps.slice(0, 10).map(step => steps[step].lastChild.textContent).join("\n");
      const group = clickable(details, () => reveal(fault.steps[0]));
      shape(group, "rect", {x: fault.left, y, width: 2, height: ROW - 2, class: "fault"});
      const count = fault.steps.length > 1 ? ` ×${fault.steps.length}` : "";
      shape(group, "text", {x: fault.left + 4, y: y + 11, class: "fault"}, fault.text + count);
    }
    y += ROW;
  }
  return y;
}

// `room` is the space for the label: up to the next bar.
function drawBar(bar, y, height, room) {
  const when = `${bar.from.toFixed(3)} s to ${bar.to === null ? "the end" : `${bar.to.toFixed(3)} s`}`;
  const group = clickable(`${when}\n${bar.says}`, () => choose(bar.subject));
  group.classList.toggle("chosen", bar.subject === choice.value);
  const box = (from, to) => ({x: x(from), y, width: Math.max(2, x(to ?? story.end) - x(from)), height: height - 1});
  shape(group, "rect", {...box(bar.from, bar.to), class: bar.kind});
  for (const [from, to] of bar.inner) shape(group, "rect", {...box(from, to), class: "attempt"});
  const label = height === ROW && [bar.label, bar.label.split(" ")[0]].find(text => textWidth(text) <= room);
  if (label) shape(group, "text", {x: bar.left + 4, y: y + 11, class: "label"}, label);
}

function drawBars(bars, y) {
  packed(bars.map(bar => ({...bar, left: x(bar.from), right: x(bar.to ?? story.end)}))).forEach((row, depth) => {
    const height = depth < LABELLED_ROWS ? ROW : THIN_ROW;
    row.forEach((bar, index) => drawBar(bar, y, height, (row[index + 1]?.left ?? Infinity) - bar.left));
    y += height;
  });
  return y;
}

function drawLanes() {
  let y = TOP;
  for (const lane of [{name: "faults", who: "faults"}, ...story.lanes]) {
    shape(svg, "line", {x1: 0, x2: "100%", y1: y - 3, y2: y - 3, class: "lane"});
    shape(names, "text", {x: lane.who ? 6 : 16, y: y + 11, class: lane.who ? "who" : ""}, lane.name);
    y = Math.max(y + ROW, lane.bars ? drawBars(lane.bars, y) : drawFaults(y)) + GAP;
  }
  return y;
}

function drawMoment(seconds, kind) {
  shape(svg, "line", {x1: x(seconds), x2: x(seconds), y1: 18, y2: "100%", class: kind});
}

function drawTime() {
  const step = [0.01, 0.1, 1, 5, 10, 30, 60, 120, 300, 600, 1800, 3600].find(each => each * scale > 60) ?? 7200;
  for (let at = 0; at <= story.end; at += step) {
    shape(svg, "text", {x: x(at), y: 14}, `${+at.toFixed(2)} s`);
    drawMoment(at, "lane");
  }
}

// Keeps the chosen step, or the middle of the view, in the middle.
function draw() {
  const middle = story.times[chosenStep] ?? (scroll.scrollLeft + scroll.clientWidth / 2) / scale;
  scale = Math.max(scroll.clientWidth - MARGIN - 6, 300) / (Math.max(story.end, 0.001) * 0.001 ** (zoom.value / 100));
  svg.replaceChildren();
  names.replaceChildren();
  drawTime();
  const bottom = drawLanes();
  if (chosenStep !== null) drawMoment(middle, "moment");
  svg.setAttribute("width", x(story.end) + MARGIN);
  for (const each of [svg, names]) each.setAttribute("height", bottom);
  scroll.scrollLeft = x(middle) - scroll.clientWidth / 2;
}

function mark(step) {
  steps[chosenStep]?.classList.remove("chosen");
  chosenStep = step;
  steps[step]?.classList.add("chosen");
  draw();
}

function show(subject) {
  const listed = (story.subjects.find(each => each.key === subject.repeats) ?? subject).steps;
  const shown = new Set(listed);
  steps.forEach((step, index) => { step.hidden = !shown.has(index); });
  choice.value = subject.key;
  mark(subject.group === "Run" ? null : listed[0]);
}

function choose(key) {
  const subject = story.subjects.find(each => each.key === key);
  if (!subject) return;
  show(subject);
  document.getElementById("steps").scrollIntoView({block: "nearest"});
}

function reveal(step) {
  choose("all");
  mark(step);
  steps[step].scrollIntoView({block: "center"});
}

for (const label of ["Run", "Inserts", "Parts", "Other requests"]) {
  const group = Object.assign(document.createElement("optgroup"), {label});
  group.append(...story.subjects.filter(each => each.group === label).map(each => new Option(each.label, each.key)));
  if (group.children.length) choice.append(group);
}
steps.forEach((step, index) => step.addEventListener("click", () => mark(index)));
choice.addEventListener("change", () => choose(choice.value));
zoom.addEventListener("input", draw);
window.addEventListener("resize", draw);
document.getElementById("span").textContent = `${story.end.toFixed(1)} s of virtual time.`;
show(story.subjects[0]);
