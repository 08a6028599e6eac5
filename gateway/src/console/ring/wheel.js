// The ring as a drawing: partitions run clockwise, and each node has a track. The names stand in a gap at the top.

import { live } from "../live.js";
import { legend, onCircle } from "../parts.js";

const RADIUS = 226;
/** Half of the gap, as a share of a full turn. */
const GAP = 0.025;
const HINT = { colour: "var(--doubt)", shape: SHAPES[2] };
const MOVE = { colour: "var(--accent)", shape: SHAPES[3] };

const turns = (partitionCount) => linear([0, partitionCount], [GAP, 1 - GAP]);

export function wheel({ partitions, moves, hinted, chosen }) {
  const { nodes } = live.cluster;
  const turn = turns(partitions.length);
  const step = Math.min(32, 140 / nodes.length);
  const cell = (at, outer, inner) => {
    const corners = [[at, outer], [at + 1, outer], [at + 1, inner], [at, inner]];
    return `${path(corners.map(([edge, radius]) => onCircle(turn(edge), radius)))}Z`;
  };
  const track = ({ node, up }, index) => {
    const outer = RADIUS - index * step;
    const cells = (wanted) => partitions.filter(wanted).map((it) => cell(it.partition, outer, outer - step * 0.84));
    const paint = (kind, wanted) => svg("path", { class: kind, d: cells(wanted).join("") });
    return svg("g", { class: up ? "" : "unreached" },
      paint("other", ({ homes }) => !homes.includes(node)),
      paint("replica", ({ homes }) => homes.indexOf(node) > 0),
      paint("first", ({ homes }) => homes[0] === node),
      label(0, step * 0.42 + 4 - outer, up ? node : `✕ ${node}`, { class: "strong" }),
    );
  };
  const sign = (mark, at, radius) => shapeAt(mark, ...onCircle(turn(at + 0.5), radius), 4);
  const summary = `${plural(partitions.length, "partition")} on ${plural(nodes.length, "node")}`;
  const frame = { id: "wheel", class: "chart", viewBox: "-250 -250 500 500", role: "img", "aria-label": summary };
  const swatch = (kind) => svg("rect", { class: kind, x: -6, y: -6, width: 12, height: 12, rx: 2 });
  return html("div", { class: "wheel" },
    svg("svg", { ...frame, "data-click": "point" },
      nodes.map(track),
      [...hinted].map((partition) => sign(HINT, partition, RADIUS + 9)),
      moves.map(({ partition }) => sign(MOVE, partition, RADIUS + 18)),
      svg("path", { class: "chosen", d: cell(chosen, RADIUS + 5, RADIUS - nodes.length * step) }),
      label(0, 6, count(partitions.length), { class: "large" }),
      label(0, 28, "partitions", { class: "aside" }),
    ),
    legend([
      [swatch("first"), "first replica"], [swatch("replica"), "further replica"],
      [shapeAt(HINT, 0, 0, 6), "has hints"], [shapeAt(MOVE, 0, 0, 6), "must move"],
    ]),
  );
}

/** The partition under the pointer. */
export function partitionAt(drawing, { clientX, clientY }, partitionCount) {
  const { x, y } = new DOMPoint(clientX, clientY).matrixTransform(drawing.getScreenCTM().inverse());
  const turn = (Math.atan2(x, -y) / (2 * Math.PI) + 1) % 1;
  return Math.min(Math.max(Math.floor(turns(partitionCount).invert(turn)), 0), partitionCount - 1);
}
