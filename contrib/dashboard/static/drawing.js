// Draws who waits for whom. A box is a holder with its lock, or the callers who hold none; an arrow is a wait.
// The boxes of a deadlock stand in the first column, and those who wait for a box stand to its right.
"use strict";

const grid = { boxHeight: 52, columnGap: 40, rowGap: 14, cycleGap: 44, loopWidth: 40, margin: 10, padding: 12 };
const characterWidth = 7.4; // roughly, in the fonts of a box
const maxLine = 32; // characters
const maxCompactWidth = 620; // a wider drawing gets a row of its own, and scrolls where a compact one shrinks

function drawingView(state) {
  const { boxes, arrows } = waitGraph(state);
  if (arrows.length === 0) return null;
  const { width, height } = arrange(boxes, arrows, state.deadlocks);
  const size = { width, height, viewBox: `0 0 ${width} ${height}`, class: width <= maxCompactWidth ? "compact" : "wide" };
  return panel("drawing", "Who waits for whom", "",
    html("div", { class: "canvas" },
      svg("svg", { ...size, role: "group", "aria-label": "Who waits for whom" },
        svg("defs", {}, arrowhead("head"), arrowhead("head-cycle")),
        arrows.map(arrowView),
        [...boxes.values()].map(boxView))),
    state.omittedWaits > 0 && note(`${plural(state.omittedWaits, "more arrow")} not drawn.`));
}

/** Returns the boxes, by the ID of their lock, and the arrows between them. */
function waitGraph(state) {
  const boxes = new Map();
  const arrows = [];
  const boxOf = (key, fallbackTitle = "not on this page") => {
    if (!boxes.has(key.id)) {
      const lock = state.locks.find((lock) => lock.key.id === key.id);
      boxes.set(key.id, { key, title: lock ? holdersInWords(lock) : fallbackTitle });
    }
    return boxes.get(key.id);
  };
  for (const { steps } of state.deadlocks) {
    for (const step of steps) {
      Object.assign(boxOf(step.key), { title: step.holder, inCycle: true });
      arrows.push({ from: boxOf(step.key), to: boxOf(step.waitsFor), inCycle: true });
    }
    boxOf(steps[0].key).toBreak = true;
  }
  for (const wait of state.waits) {
    const from = wait.held ? boxOf(wait.held, wait.name) : callersBox(wait);
    if (!wait.held) boxes.set(`callers of ${wait.wanted.id}`, from);
    arrows.push({ from, to: boxOf(wait.wanted) });
  }
  return { boxes, arrows };
}

function callersBox({ name, count, waited }) {
  const time = formatDuration(waited);
  return count === 1 ? { title: name, text: `waiting for ${time}` } : { title: plural(count, "caller"), text: `waiting for up to ${time}` };
}

/** Sets x, y and width of each box, and returns the size of the drawing. */
function arrange(boxes, arrows, deadlocks) {
  const all = [...boxes.values()];
  const longestLine = Math.max(...all.flatMap(({ title, text, key }) => [title.length, (text ?? `holds ${key.text}`).length]));
  const width = Math.round(Math.min(Math.max(longestLine, 18), maxLine) * characterWidth) + 2 * grid.padding;
  const left = deadlocks.length > 0 ? grid.loopWidth : grid.margin;
  const claimed = new Set();
  let y = grid.margin;

  // Returns the boxes that have no place yet, and reserves them for the caller.
  const claim = (candidates) => candidates.filter((box) => !claimed.has(box) && claimed.add(box));
  const placeTree = (box, x) => {
    Object.assign(box, { x, y, width });
    const waiters = claim(arrows.filter((arrow) => arrow.to === box).map((arrow) => arrow.from));
    for (const waiter of waiters) placeTree(waiter, x + width + grid.columnGap);
    if (waiters.length === 0) y += grid.boxHeight + grid.rowGap;
  };

  for (const box of claim(deadlocks.flatMap(({ steps }) => steps.map((step) => boxes.get(step.key.id))))) {
    placeTree(box, left);
    y += grid.cycleGap - grid.rowGap;
  }
  // Begin with those who do not wait. What is left then is a cycle that is not confirmed as a deadlock.
  const working = all.filter((box) => !arrows.some((arrow) => arrow.from === box));
  for (const box of [...working, ...all]) {
    if (claim([box]).length > 0) placeTree(box, left);
  }
  return {
    width: Math.max(...all.map((box) => box.x)) + width + grid.margin,
    height: Math.max(...all.map((box) => box.y)) + grid.boxHeight + grid.margin,
  };
}

function arrowhead(id) {
  return svg("marker", { id, markerUnits: "userSpaceOnUse", markerWidth: 10, markerHeight: 10, refX: 7, refY: 5, orient: "auto" },
    svg("path", { d: "M0 0 10 5 0 10z" }));
}

function arrowView({ from, to, inCycle }) {
  const { boxHeight, loopWidth } = grid;
  const clearance = 5; // between a line's end and its box, for the tip of the arrowhead
  const [fromY, toY] = [from.y + boxHeight / 2, to.y + boxHeight / 2];
  const line = (d) => svg("path", { d, class: inCycle ? "arrow cycle" : "arrow" });

  if (inCycle && to.y > from.y) { // down to the next box of a cycle
    const x = from.x + from.width / 2;
    const [top, bottom] = [from.y + boxHeight, to.y - clearance];
    return [line(`M${x} ${top} V${bottom}`), svg("text", { class: "arrow-label", x: x + 12, y: top + 24 }, "waits for")];
  }
  if (inCycle) { // back to the first box, around the left side
    const [x, radius, start, end] = [from.x - loopWidth + 6, 10, fromY + 10, toY - 10];
    return line(`M${from.x} ${start} H${x + radius} Q${x} ${start} ${x} ${start - radius}` +
      ` V${end + radius} Q${x} ${end} ${x + radius} ${end} H${to.x - clearance}`);
  }
  const endX = to.x + to.width + clearance;
  const bend = grid.columnGap / 2;
  return line(`M${from.x} ${fromY} C${from.x - bend} ${fromY} ${endX + bend} ${toY} ${endX} ${toY}`);
}

function boxView({ key, title, text, x, y, width, inCycle, toBreak }) {
  const size = { width, height: grid.boxHeight };
  const secondLine = key ? ["holds ", svg("tspan", { class: "key" }, elide(key.text, maxLine - "holds ".length))] : text;
  const content = [
    svg("title", {}, key ? `${title} holds ${key.text}` : title),
    svg("rect", { ...size, rx: 8 }),
    svg("svg", size, // cuts off what is too wide
      svg("text", { class: "title", x: grid.padding, y: 22 }, elide(title, maxLine)),
      svg("text", { x: grid.padding, y: 40 }, secondLine)),
    toBreak && svg("g", { class: "flag", transform: `translate(${width - 88} -10)` },
      svg("rect", { width: 78, height: 18, rx: 9 }),
      svg("text", { x: 39, y: 13 }, "break this")),
  ];
  const transform = `translate(${x} ${y})`;
  return key
    ? svg("a", { class: inCycle ? "box cycle" : "box", href: `#${key.id}`, transform }, content)
    : svg("g", { class: "box callers", transform }, content);
}
