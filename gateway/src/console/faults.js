// Faults: break the network on the left, and watch the levels differ on the right.

import { drawing, isCrowded } from "./faults/drawing.js";
import { lanes } from "./faults/lanes.js";
import * as network from "./faults/network.js";
import { seats } from "./faults/seats.js";
import { cause, effect } from "./faults/sentence.js";
import { start, stop, workload } from "./faults/workload.js";
import { live, nodeNames } from "./live.js";
import { button, choice, empty, masthead, note, prose } from "./parts.js";

export { refresh } from "./faults/network.js";
export const title = "Faults";

const TOOLS = {
  Cut: "Click a link to cut it, or a node to cut it off. Click again to mend it.",
  Slow: `Click a link or a node to add ${network.DELAY_MS} ms each way. Click again to end the delay. A cut stays.`,
  Pause: `Click a node. It stands still for ${network.PAUSE_MS / 1000} seconds.`,
};
const state = { tool: "Cut", writer: null, linksOf: null };

/** A chosen node, or this one if it is no member any more. */
const member = (node) => (nodeNames().includes(node) ? node : live.cluster.node);

export const actions = {
  heal: network.heal,
  run: () => (workload.stream ? stop() : start(member(state.writer))),
  tool: (element) => (state.tool = element.value),
  links: (select) => (state.linksOf = select.value),
  apply: (element) => apply(state.tool, element),
  writer(select) {
    state.writer = select.value;
    if (workload.stream) start(state.writer);
  },
  key(element, event) {
    const tool = { enter: state.tool, " ": state.tool, c: "Cut", s: "Slow", p: "Pause" }[event.key.toLowerCase()];
    if (!tool || event.ctrlKey || event.metaKey || event.altKey || event.repeat) return;
    event.preventDefault();
    return apply(tool, element);
  },
};

function apply(tool, { dataset }) {
  if (tool !== "Pause") return network.toggle(tool === "Cut" ? "cut" : "slow", dataset);
  const { node, peer, region } = dataset;
  if (peer || region) throw new Error(`A ${peer ? "link" : "region"} cannot be paused. Choose a node.`);
  if (node === live.cluster.node) throw new Error(`${node} serves this page. Pause it from another node's console.`);
  return network.pause(node);
}

export function view() {
  if (!live.cluster.faults_enabled) return switchedOff();
  const tool = (name) => button(name, "tool", { value: name, "aria-pressed": String(name === state.tool) });
  const isAlone = nodeNames().length === 1;
  return [
    html("div", { class: "masthead", id: "story", role: "status" },
      html("h1", {}, cause()),
      html("p", { class: "lede" }, prose(effect())),
    ),
    html("div", { class: "stage" },
      html("div", { class: "card" },
        html("div", { class: "spread" },
          html("div", { class: "switch", role: "group", "aria-label": "Fault" }, Object.keys(TOOLS).map(tool)),
          button("Heal all links", "heal"),
        ),
        drawing(member(state.linksOf)),
        isCrowded() && choice("Buttons on the links of", "links", nodeNames(), member(state.linksOf)),
        note(isAlone ? "One node has no links to break. Try `quorate demo --nodes 3`." : TOOLS[state.tool]),
        network.regionNames().length > 1 && note("Click the name of a region to cut off or slow all of it."),
        !isAlone && note("Keyboard: `Tab` to it, then `C`, `S` or `P`."),
      ),
      results(),
    ),
  ];
}

/** The two parts of the workload: two writers of one key, and one writer with its readers. */
function results() {
  return html("div", { class: "results" },
    html("div", { class: "card" },
      html("div", { class: "spread" },
        html("p", { class: "part" }, "Two writers: who gets the last seat?"),
        button(workload.stream ? "Stop workload" : "Start workload", "run", { class: !workload.stream && "primary" }),
      ),
      seats(live.cluster.node),
    ),
    html("div", { class: "card" },
      html("div", { class: "spread" },
        html("h2", { class: "part" }, "One writer: are the reads fresh?"),
        choice("Write through", "writer", nodeNames(), member(state.writer)),
      ),
      lanes(),
      note("The textbook's quorum, 2 of 3 replicas, is `r2w2` here. `quorum` also repairs replicas before it answers."),
    ),
  );
}

function switchedOff() {
  return [
    masthead("Faults are switched off.", "This page cuts links and pauses nodes, and shows live what each level does."),
    empty(`${live.cluster.node} was started without \`--enable-faults\`, which is right for real data. ` +
      "To try the page, run `quorate demo`, or start every node of a test cluster with that option."),
  ];
}
