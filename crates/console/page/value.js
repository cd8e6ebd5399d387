// Shows a value in the format that the user chooses.

import { dump, revealed, toBase64, toBytes } from "./bytes.js";
import { fill, h } from "./dom.js";
import { colour, indent, isJson } from "./formats.js";

/** @import { Entry } from "./types.d.ts" */

/** Longer texts get no syntax highlighting, and are truncated until the user clicks "Show all". */
const MAX_SHOWN_LENGTH = 100_000;
/** A piece of a long text: whole lines if possible, and never half a character or half a CRLF. */
const PIECE = /[^]{1,10000}$|[^]{5000,10000}\n|[^]{1,10000}(?!\n)/gu;

/**
 * Renders a value: JSON with syntax highlighting, text as it is, and binary data as a hex dump.
 * @param {Entry} entry
 */
export function valueView(entry) {
  if (!entry.value) return h("p", { class: "note soft" }, "The value is empty.");

  const formats = formatsOf(entry);
  const place = h("pre", { class: "value", tabindex: "0", "aria-label": "Value" });
  const choice = h("select", { "aria-label": "Display format", onchange: () => draw() }, formats.map(({ title }) => h("option", {}, title)));
  const note = h("div", { class: "row" }, h("span", { class: "soft" }, "The value is truncated."), h("button", { onclick: () => draw(true) }, "Show all"));

  function draw(isWhole = false) {
    const format = /** @type {Format} */ (formats[choice.selectedIndex]);
    const text = format.write();
    const isLong = text.length > MAX_SHOWN_LENGTH;
    note.hidden = !isLong || isWhole;

    if (format.isJson && !isLong) fill(place, colour(text));
    else fill(place, inPieces(isWhole ? text : text.slice(0, MAX_SHOWN_LENGTH)));
  }
  draw();

  const encrypted = entry.kind.encrypted && h("p", { class: "note" }, `Kubernetes has encrypted this value (${entry.kind.encrypted}): only its API server can decrypt it.`);
  return h("div", { class: "stack" }, encrypted, h("div", { class: "row end" }, h("span", { class: "narrow-field" }, choice)), place, note);
}

/** @typedef {{ title: string, write: () => string, isJson?: boolean }} Format */

/**
 * Returns the formats in which a value can be shown. The first is the default.
 * @param {Entry} entry
 */
function formatsOf({ value: stored, shown }) {
  const value = stored ?? "";
  /** @type {Format[]} */
  const formats = [];
  if (shown) formats.push({ title: "Decoded", write: () => shown, isJson: true });

  if (typeof value === "string") {
    const indented = /^\s*[{[]/.test(value) && isJson(value) ? indent(value) : null;
    if (indented) formats.push({ title: "Formatted", write: () => indented, isJson: true });
    formats.push({ title: "As stored", write: () => value });
  }

  formats.push({ title: "Hexadecimal", write: () => dump(toBytes(value)) }, { title: "Base64", write: () => toBase64(toBytes(value)) });
  return formats;
}

/**
 * Splits a long text into elements, of which the browser lays out only the visible ones.
 * @param {string} text
 */
function inPieces(text) {
  const pieces = text.match(PIECE) ?? [];
  return pieces.length === 1 ? revealed(text) : pieces.map((piece) => h("span", { class: "piece" }, revealed(piece)));
}
