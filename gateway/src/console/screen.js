// Live updates. A page makes all its elements anew, and only the differences reach the document. So the focus, typed
// text, selections and open details stay as they are. Listeners are not carried over: pages use `data-click`.

let drawAll = null;
let isDue = false;

export function drawWith(draw) {
  drawAll = draw;
  new ResizeObserver(redraw).observe(document.body);
}

/** Draws in the next frame, once for any number of calls. */
export function redraw() {
  if (isDue) return;
  isDue = true;
  requestAnimationFrame(() => {
    isDue = false;
    drawAll();
  });
}

/** A chart that `draw(width, rem)` makes. A new one is empty for one frame, until it has a width. */
export function picture(id, summary, draw) {
  const width = document.getElementById(id)?.clientWidth;
  if (width === undefined) redraw();
  return html("div", { id, class: "picture", role: "img", "aria-label": summary }, width > 0 && draw(width, rem()));
}

/** Makes the children of `host` equal to these. If the focused element goes away, `host` takes the focus. */
export function patch(host, ...children) {
  const focused = document.activeElement;
  patchChildren(host, html("div", {}, children));
  if (!focused.isConnected) host.focus({ preventScroll: true });
}

/** Children are paired by tag and id, in their order. */
function patchChildren(shown, wanted) {
  const kind = (node) => `${node.nodeName}#${node.id}`;
  const unused = Map.groupBy(shown.childNodes, kind);
  const pairs = [...wanted.childNodes].map((node) => [unused.get(kind(node))?.shift(), node]);
  for (const node of [...unused.values()].flat()) node.remove();
  let next = shown.firstChild;
  for (const [old, node] of pairs) {
    if (old === next) next = next.nextSibling;
    else shown.insertBefore(old ?? node, next);
    if (old && !old.isEqualNode(node)) patchNode(old, node);
  }
}

function patchNode(shown, wanted) {
  if (shown instanceof Text) {
    shown.data = wanted.data;
    return;
  }
  for (const name of shown.getAttributeNames()) {
    if (name !== "open" && !wanted.hasAttribute(name)) shown.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (shown.getAttribute(name) === value) continue;
    shown.setAttribute(name, value);
    if (name === "value") shown.value = value;
  }
  if (shown instanceof HTMLOptionElement) shown.selected = shown.defaultSelected;
  patchChildren(shown, wanted);
}
