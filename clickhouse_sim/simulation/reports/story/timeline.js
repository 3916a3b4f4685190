// Draws a story's faults, requests and queue entries in virtual time.
const ROW = 16, THIN_ROW = 3, LABELLED_ROWS = 3, GAP = 6, TOP = 26, MARGIN = 130;
const OUTCOME_SIGNS = {fail: "✗", unknown: "?"};
const [scroller, svg, laneNames, zoom] = ["scroll", "lanes", "names", "zoom"].map(id => document.getElementById(id));
const ruler = Object.assign(document.createElement("canvas").getContext("2d"), {font: "11px system-ui, sans-serif"});
let scale = 1;  // pixels per second
let story = null, moment = 0, momentLine = null;
let onChoice = null;  // called with the key of a subject, and possibly a step

const x = seconds => 4 + seconds * scale;
const textWidth = text => ruler.measureText(text).width + 8;

function shape(parent, kind, attributes, text) {
  const node = document.createElementNS("http://www.w3.org/2000/svg", kind);
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, value);
  if (text !== undefined) node.textContent = text;
  parent.append(node);
  return node;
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
  for (const fault of story.faults) {
    const {label, who} = fault;
    const text = story.lanes.some(lane => lane.who === who) ? `${who} ${label}` : label;
    const left = x(fault.seconds);
    if (!(latest.get(text)?.right > left)) {
      labels.push({text, left, right: left + textWidth(`${text} ×000`), faults: []});
      latest.set(text, labels.at(-1));
    }
    latest.get(text).faults.push(fault);
  }
  return labels;
}

function drawFaults(y) {
  for (const row of packed(faultLabels())) {
    for (const {left, text, faults} of row) {
      const group = clickable(faults.slice(0, 10).map(fault => fault.text).join("\n"), () => onChoice("all", faults[0].step));
      shape(group, "rect", {x: left, y, width: 2, height: ROW - 2, class: "fault"});
      shape(group, "text", {x: left + 4, y: y + 11, class: "fault"}, faults.length > 1 ? `${text} ×${faults.length}` : text);
    }
    y += ROW;
  }
  return y;
}

// `room` is the space for the label: up to the next bar.
function drawBar(bar, y, height, room) {
  const when = `${bar.from.toFixed(3)} s to ${bar.to === null ? "the end" : `${bar.to.toFixed(3)} s`}`;
  const group = clickable(`${when}\n${bar.says}`, () => onChoice(bar.subject));
  const box = (from, to) => ({x: x(from), y, width: Math.max(2, x(to ?? story.end) - x(from)), height: height - 1});
  shape(group, "rect", {...box(bar.from, bar.to), class: bar.kind});
  for (const [from, to] of bar.inner) shape(group, "rect", {...box(from, to), class: "attempt"});
  const sign = OUTCOME_SIGNS[bar.kind] ?? "";
  const label = height === ROW && [sign + bar.label, sign + bar.label.split(" ")[0], sign].find(text => textWidth(text) <= room);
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
    shape(laneNames, "text", {x: lane.who ? 6 : 16, y: y + 11, class: lane.who ? "who" : ""}, lane.name);
    y = Math.max(y + ROW, lane.bars ? drawBars(lane.bars, y) : drawFaults(y)) + GAP;
  }
  return y;
}

function drawMoment(seconds, kind) {
  return shape(svg, "line", {x1: x(seconds), x2: x(seconds), y1: 18, y2: "100%", class: kind});
}

function drawTime() {
  const step = [0.01, 0.1, 1, 5, 10, 30, 60, 120, 300, 600, 1800, 3600].find(each => each * scale > 60) ?? 7200;
  for (let at = 0; at <= story.end; at += step) {
    shape(svg, "text", {x: x(at), y: 14}, `${+at.toFixed(2)} s`);
    drawMoment(at, "lane");
  }
}

function draw() {
  scale = Math.max(scroller.clientWidth - MARGIN - 6, 300) / (Math.max(story.end, 0.001) * 0.001 ** (zoom.value / 100));
  svg.replaceChildren();
  laneNames.replaceChildren();
  drawTime();
  const bottom = drawLanes();
  momentLine = drawMoment(moment, "moment");
  svg.setAttribute("width", x(story.end) + MARGIN);
  for (const image of [svg, laneNames]) image.setAttribute("height", bottom);
  markMoment(moment);
}

// Keeps the moment in the middle of the view.
export function markMoment(seconds) {
  moment = seconds;
  for (const name of ["x1", "x2"]) momentLine.setAttribute(name, x(seconds));
  scroller.scrollLeft = x(seconds) - scroller.clientWidth / 2;
}

export function drawTimeline(shown, choose) {
  [story, onChoice] = [shown, choose];
  document.getElementById("span").textContent = `${story.end.toFixed(1)} s of virtual time. Hover over a bar for details, or click it to see its steps.`;
  draw();
}

zoom.addEventListener("input", draw);
window.addEventListener("resize", draw);
