// The table of regions: a row for each level and region, and below each number its prediction.
/* global html, at, shown, headRow, levelName, duration, percent, plural */
/* exported regionTable, roundTrips */
"use strict";

/**
 * @typedef {{name: string, copies: number, clients: number[], round_trips_ns: number[]}} RegionReport
 * @typedef {{levels: {name: string, regions: RegionReport[]}[]}} ReportWithRegions
 */

/**
 * Each column: its two heads, the places of the number and of its prediction, and how they are shown.
 * @type {[string, string, string, string | null, (value: number | null) => string][]}
 */
const REGION_COLUMNS = [
  ["Read", "p50", "latency/read/p50_ns", "predicted/read_ns", duration],
  ["Write", "p50", "latency/write/p50_ns", "predicted/write_ns", duration],
  ["Latency", "p99", "latency/all/p99_ns", null, duration],
  ["Stale", "reads", "staleness/reads/percent", "predicted/stale_percent", percent],
  ["Their age", "max", "staleness/age_ns/max", null, duration],
  ["Answered", "", "operations/all/ok_percent", "predicted/ok_percent", percent],
];

/**
 * "eu–us 40 ms, eu–ap 120 ms"; null if none is known.
 * @param {RegionReport[]} regions
 */
function roundTrips(regions) {
  const pairs = regions.flatMap((from, index) =>
    from.round_trips_ns.map((ns, to) => `${from.name}–${regions[to].name} ${duration(ns)}`).slice(index + 1),
  );
  return pairs.join(", ") || null;
}

/**
 * @param {ReportWithRegions} report
 * @param {string} base the place of one level's region
 */
function regionCells(report, base) {
  return REGION_COLUMNS.map(([, , measured, predicted, text]) => {
    const isPredicted = predicted !== null && at(report, base + predicted) !== null;
    const below = isPredicted && html("small", {}, "predicted ", shown(report, base + predicted, text, {}));
    return html("td", { class: "number" }, shown(report, base + measured, text, {}), below);
  });
}

/** @param {ReportWithRegions} report */
function regionTable(report) {
  const groups = report.levels.map(({ name, regions }, index) => {
    const head = html("th", { scope: "rowgroup", rowspan: regions.length }, levelName(name, index));
    const rows = regions.map((region, place) => {
      const size = html("small", {}, `${plural(region.copies, "replica")}, ${plural(region.clients.length, "client")}`);
      const cells = regionCells(report, `levels/${index}/regions/${place}/`);
      return html("tr", {}, place === 0 && head, html("td", {}, region.name, size), cells);
    });
    return html("tbody", {}, rows);
  });
  const caption = html("caption", { class: "unseen" }, "What each region got");
  const table = html("table", {}, caption, headRow(["Level", "Region"], REGION_COLUMNS), groups);
  return html("div", { class: "scroll" }, table);
}
