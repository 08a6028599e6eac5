// The regions on a circle, with the round trip on each link. A table has the lag in both directions.
/* global UNKNOWN, duration, html, label, line, svg */

import { badge, note, onCircle, table } from "../parts.js";

/** @typedef {{ node: string, region: string | null, up: boolean }} Member */
/** @typedef {{ from: string, to: string, rtt_micros: number | null, lag_ms: number | null }} Link */

/**
 * Nothing if no node has a region.
 * @param {{ nodes: Member[], region_links: Link[] }} cluster
 * @param {Record<string, number>} copies Those of the chosen bucket.
 * @param {Element} chooser Chooses that bucket.
 */
export function regions({ nodes, region_links: links }, copies, chooser) {
  const names = [...new Set(nodes.flatMap(({ region }) => region ?? []))].sort();
  if (names.length === 0) return null;
  const radius = Math.max(130, 36 * names.length);
  const first = names.length === 2 ? -0.25 : 0;
  const points = names.map((_, index) => onCircle(first + index / names.length, radius)).map(([x, y]) => [1.3 * x, y]);
  const [top, bottom] = [Math.min(...points.map(([, y]) => y)) - 54, Math.max(...points.map(([, y]) => y)) + 54];
  const half = 1.3 * radius + 70;
  const frame = { viewBox: `${-half} ${top} ${2 * half} ${bottom - top}`, role: "img" };
  const place = (/** @type {string} */ name) => points[names.indexOf(name)];
  const drawn = links.filter(({ from, to }) => from < to && place(from) && place(to));
  return html("section", { id: "regions" },
    html("div", { class: "spread" }, html("h2", {}, "Regions"), chooser),
    html("div", { class: "halves" },
      svg("svg", { ...frame, "aria-label": "The regions and their links. The table has the numbers." },
        drawn.map((link) => wire(link, place(link.from), place(link.to), names.length === 4)),
        names.map((name) => disc(name, nodes.filter(({ region }) => region === name), copies[name], place(name))),
      ),
      links.length > 0 && html("div", {},
        note("Lag is the age of the oldest write that is not known to have arrived."),
        table(["From", "To", "Round trip", "Lag"], links.map(row), 2),
      ),
    ),
  );
}

/** @param {Link} link */
function row({ from, to, rtt_micros, lag_ms }) {
  const roundTrip = rtt_micros === null ? badge("broken", "no contact") : duration(rtt_micros * 1e3);
  return [from, to, roundTrip, lag_ms === null ? UNKNOWN : lag_ms === 0 ? "none" : duration(lag_ms * 1e6)];
}

/**
 * @param {Link} link
 * @param {number[]} from
 * @param {number[]} to
 * @param {boolean} isSquare Its two diagonals have the same middle.
 */
function wire({ rtt_micros }, [x1, y1], [x2, y2], isSquare) {
  const share = isSquare && Math.hypot(x1 + x2, y1 + y2) < 1 ? 0.34 : 0.5;
  const words = rtt_micros === null ? "no contact" : duration(rtt_micros * 1e3);
  return svg("g", { class: rtt_micros === null && "lost" },
    line(x1, y1, x2, y2, {}),
    label(x1 + (x2 - x1) * share, y1 + (y2 - y1) * share + 4, words, { class: "time" }),
  );
}

/**
 * @param {string} name
 * @param {Member[]} members
 * @param {number | undefined} copies
 * @param {number[]} place
 */
function disc(name, members, copies, [x, y]) {
  const reached = members.filter((member) => member.up).length;
  const state = reached === 0 ? "lost" : reached < members.length && "partly";
  return svg("g", { class: state, transform: `translate(${x} ${y})` },
    svg("circle", { r: 50 }),
    label(0, -10, name, { "font-size": Math.min(20, 150 / name.length), "font-weight": 650 }),
    label(0, 10, `${reached} of ${members.length} in reach`, {}),
    copies && label(0, 27, `${copies} ${copies === 1 ? "copy" : "copies"}`, {}),
  );
}
