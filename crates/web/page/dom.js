// Builds DOM elements. Strings always become text nodes, so markup in a key or a value is never interpreted as HTML.

/** @typedef {Node | string | number | bigint | false | null | undefined | Child[]} Child */
/** @typedef {Record<string, string | number | boolean | null | undefined | EventListener | ((event: any) => void) | Record<string, string>>} Attributes */

/**
 * Creates an element: `h("button", { class: "quiet", onclick: close }, "Close")`. Functions become event listeners. `true`
 * sets an attribute without a value, and `false`, `null` and `undefined` omit it. `style` is an object.
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag
 * @param {Attributes} [attributes]
 * @param {...Child} children
 * @returns {HTMLElementTagNameMap[T]}
 */
export function h(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  setAttributes(element, attributes);
  append(element, children);
  return element;
}

/**
 * Like `h`, but creates an SVG element.
 * @param {string} tag
 * @param {Attributes} [attributes]
 * @param {...Child} children
 * @returns {SVGElement}
 */
export function svg(tag, attributes = {}, ...children) {
  const element = /** @type {SVGElement} */ (document.createElementNS("http://www.w3.org/2000/svg", tag));
  setAttributes(element, attributes);
  append(element, children);
  return element;
}

/**
 * Replaces the children of an element.
 * @template {Element} E
 * @param {E} element
 * @param {...Child} children
 * @returns {E}
 */
export function fill(element, ...children) {
  element.replaceChildren(append(document.createDocumentFragment(), children));
  return element;
}

/**
 * The upper limit on the pause between two draws, in ms. The pause is proportional to the duration of the last draw,
 * which can be huge if the machine was suspended during that draw.
 */
const MAX_PAUSE = 2_000;

/**
 * Returns a function that schedules `draw`. Updates may arrive faster than they can be drawn, so each draw is followed by
 * a pause nine times as long (at most `MAX_PAUSE`). Drawing then takes about 10% of the time.
 * @param {() => void} draw
 * @returns {() => void}
 */
export function throttled(draw) {
  let isDue = false;
  let pause = 0;
  function now() {
    isDue = false;
    const start = performance.now();
    draw();
    pause = Math.min(9 * (performance.now() - start), MAX_PAUSE);
  }
  return () => {
    if (!isDue) setTimeout(now, pause);
    isDue = true;
  };
}

/**
 * @param {HTMLElement | SVGElement} element
 * @param {Attributes} attributes
 */
function setAttributes(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") {
      element.addEventListener(name.slice(2), /** @type {EventListener} */ (value));
    } else if (typeof value === "object" && value !== null) {
      Object.assign(element.style, value);
    } else if (name === "value" && "value" in element) {
      element.value = String(value ?? "");
    } else if (value !== false && value !== null && value !== undefined) {
      element.setAttribute(name, value === true ? "" : String(value));
    }
  }
}

/**
 * Appends the children one by one, because there can be more than a call accepts as arguments.
 * @param {ParentNode} parent
 * @param {Child[]} children
 */
function append(parent, children) {
  for (const child of children) {
    if (Array.isArray(child)) append(parent, child);
    else if (child instanceof Node) parent.append(child);
    else if (child !== false && child !== null && child !== undefined && child !== "") parent.append(String(child));
  }
  return parent;
}
