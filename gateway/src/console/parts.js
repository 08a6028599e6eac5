// Small parts that several pages use.

/** In the order that gives each the mark that it has in a comparison report. */
export const LEVELS = ["one", "quorum", "linearizable", "all", "local_quorum", "each_quorum", "within:2s"];

export const total = (numbers) => numbers.reduce((sum, number) => sum + number, 0);

/** "n1 is", "n1 and n2 are". */
export const are = (names) => `${listed(names)} ${names.length === 1 ? "is" : "are"}`;

/** The console of the node with this HTTP address. All nodes of a cluster have TLS, or none has. */
export const consoleOf = (address) => `${location.protocol}//${address}/`;

export function size(bytes) {
  const power = Math.min(Math.floor(Math.log2(bytes || 1) / 10), 4);
  return `${threeDigits(bytes / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function age(seconds) {
  const [unit, length] = [["days", 86400], ["h", 3600], ["min", 60]].find(([, it]) => seconds >= 2 * it) ?? ["s", 1];
  return `${Math.floor(seconds / length)} ${unit}`;
}

/** Text in which `this` is code. */
export function prose(text = "") {
  return text.split("`").map((part, index) => (index % 2 ? html("code", {}, part) : part));
}

export function masthead(headline, lede, ...controls) {
  const words = html("div", {}, html("h1", {}, headline), html("p", { class: "lede" }, prose(lede)));
  return html("div", { class: "masthead" }, words, controls);
}

/** `kind` is kept, doubt, broken or datum: each has a colour and a sign. */
export const badge = (kind, text) => html("span", { class: `verdict ${kind}` }, text);
export const note = (text) => html("p", { class: "note" }, prose(text));
export const empty = (text) => html("p", { class: "empty" }, prose(text));

export function button(text, action, attributes) {
  return html("button", { type: "button", "data-click": action, ...attributes }, text);
}

export function choice(text, action, options, chosen) {
  const option = (name) => html("option", { selected: name === chosen }, name);
  return html("span", { class: "field" },
    html("label", { for: action }, text),
    html("select", { id: action, "data-input": action }, options.map(option)),
  );
}

/** The first cell names its row. The columns from `numbersFrom` on are aligned to the right. */
export function table(heads, rows, numbersFrom = Infinity) {
  const cell = (tag, content, column) => html(tag, { class: column >= numbersFrom && "number" }, content);
  const row = (cells) => html("tr", {}, cells.map((content, column) => cell(column ? "td" : "th", content, column)));
  return html("table", {},
    html("thead", {}, html("tr", {}, heads.map((head, column) => cell("th", head, column)))),
    html("tbody", {}, rows.map(row)),
  );
}

/** What the signs of a chart mean: pairs of a drawing around 0, 0 and its words. */
export function legend(entries) {
  const frame = { class: "chart", width: 14, height: 14, viewBox: "-7 -7 14 14", "aria-hidden": "true" };
  return html("ul", { class: "key" }, entries.map(([sign, text]) => html("li", {}, svg("svg", frame, sign), text)));
}

/** The point at this share of a full turn, clockwise from the top. */
export function onCircle(turn, radius) {
  return [round(Math.sin(turn * 2 * Math.PI) * radius), round(-Math.cos(turn * 2 * Math.PI) * radius)];
}
