// A line-by-line diff of two values.

import { dump, escapeCharacter, identity, revealed, toBytes } from "./bytes.js";
import { h } from "./dom.js";
import { indent, isJson } from "./formats.js";

/** @import { Octets } from "./types.d.ts" */

/**
 * The limit on the size of a diff, as old lines times new lines. Above it, lines are not matched up: the differing part
 * is shown as entirely removed and then added.
 */
const MAX_PAIRS = 4_000_000;
/** The number of context lines around a difference. */
const AROUND = 3;
/** Of consecutive removed or added lines, only this many are shown. */
const MAX_RUN = 300;
const MAX_SHOWN_LINES = 2_000;
const MAX_LINE_LENGTH = 2_000;
/** A shortened line starts this many characters before its difference. */
const LEAD = 100;

/** @typedef {["=" | "-" | "+", string]} Line */

/**
 * @param {Octets} old
 * @param {Octets} now
 */
export function differences(old, now) {
  if (identity(old) === identity(now)) return h("p", { class: "soft" }, "The values are identical.");

  const { compared, isSpacing } = compareValues(old, now);
  const { rows, isShortened } = excerpt(compared, isSpacing);
  return h(
    "div",
    { class: "stack" },
    isSpacing && h("p", { class: "soft" }, "Only whitespace differs."),
    h("div", { class: "differences mono", tabindex: "0", "aria-label": "Differences" }, rows),
    isShortened && h("p", { class: "soft" }, "The values are long, so some differences may not be shown."),
  );
}

/**
 * Compares binary data as hex dumps, and JSON in indented form unless that hides all differences.
 * @param {Octets} old
 * @param {Octets} now
 */
function compareValues(old, now) {
  const compareTexts = (/** @type {string} */ left, /** @type {string} */ right, end = "\n") => compare(left ? left.split(end) : [], right ? right.split(end) : []);
  if (typeof old !== "string" || typeof now !== "string") return { compared: compareTexts(dump(toBytes(old)), dump(toBytes(now))), isSpacing: false };

  const [left = "", right = ""] = [old, now].map((text) => (isJson(text) ? indent(text) : null) ?? text);
  if (left === right) return { compared: compareTexts(old, now), isSpacing: true };

  const hasOnlyCrlf = [left, right].every((text) => !/(?<!\r)\n/.test(text));
  return { compared: compareTexts(left, right, hasOnlyCrlf ? "\r\n" : "\n"), isSpacing: false };
}

/**
 * Renders the changed lines and their context.
 * @param {Line[]} compared
 * @param {boolean} isSpacing whether to reveal all spaces and tabs of a changed line, instead of those at its end
 */
function excerpt(compared, isSpacing) {
  const [removed = "", added = ""] = ["-", "+"].map((wanted) => compared.find(([mark]) => mark === wanted)?.[1]);
  let firstDifference = 0;
  while (firstDifference < removed.length && removed[firstDifference] === added[firstDifference]) firstDifference += 1;

  /** @type {HTMLElement[]} */
  const rows = [];
  let isShortened = false;
  let isSkipping = false;
  let run = 0;
  for (const [place, [mark, line]] of compared.entries()) {
    run = compared[place - 1]?.[0] === mark ? run + 1 : 1;
    const isChanged = mark !== "=";
    const isNear = isChanged || compared.slice(Math.max(0, place - AROUND), place + AROUND + 1).some(([mark]) => mark !== "=");
    if (!isNear || rows.length >= MAX_SHOWN_LINES || (isChanged && run > MAX_RUN)) {
      if (!isSkipping) rows.push(h("div", { class: "soft" }, "  …"));
      isSkipping = true;
      isShortened ||= isChanged;
      continue;
    }

    const isLong = line.length > MAX_LINE_LENGTH;
    const start = isLong && (line === removed || line === added) ? Math.max(0, firstDifference - LEAD) : 0;
    const text = `${start > 0 ? "…" : ""}${line.slice(start, start + MAX_LINE_LENGTH)}${start + MAX_LINE_LENGTH < line.length ? "…" : ""}`;
    if (isChanged) rows.push(h("div", { class: mark === "+" ? "new" : "old" }, `${mark} `, withSpaces(text, isSpacing ? /([ \t]+)/ : /([ \t]+)$/)));
    else rows.push(h("div", {}, "  ", revealed(text)));
    isSkipping = false;
    isShortened ||= isChanged && isLong;
  }
  return { rows, isShortened };
}

/**
 * @param {string} line
 * @param {RegExp} spaces captures the spaces to reveal
 */
function withSpaces(line, spaces) {
  const visible = (/** @type {string} */ space) => (space === " " ? "·" : escapeCharacter(space));
  return line.split(spaces).map((part, place) => (place % 2 === 0 ? revealed(part) : h("span", { class: "odd" }, Array.from(part, visible).join(""))));
}

/**
 * Marks each line as unchanged (`=`), removed (`-`) or added (`+`).
 * @param {string[]} old
 * @param {string[]} now
 * @returns {Line[]}
 */
function compare(old, now) {
  let start = 0;
  while (start < old.length && start < now.length && old[start] === now[start]) start += 1;
  let end = 0;
  while (end < old.length - start && end < now.length - start && old.at(-1 - end) === now.at(-1 - end)) end += 1;
  const [left, right] = [old.slice(start, old.length - end), now.slice(start, now.length - end)];
  return [
    ...old.slice(0, start).map((line) => /** @type {["=", string]} */ (["=", line])),
    ...middle(left, right),
    ...old.slice(old.length - end).map((line) => /** @type {["=", string]} */ (["=", line])),
  ];
}

/**
 * Computes the diff from the longest common subsequence, with the standard dynamic programming table.
 * @param {string[]} left
 * @param {string[]} right
 * @returns {Line[]}
 */
function middle(left, right) {
  /** @type {Line[]} */
  const out = [];
  const width = right.length + 1;
  const isSmall = left.length * right.length <= MAX_PAIRS;
  const common = new Uint32Array(isSmall ? (left.length + 1) * width : 0);
  const at = (/** @type {number} */ row, /** @type {number} */ column) => common[row * width + column] ?? 0;
  if (isSmall) {
    for (let row = left.length - 1; row >= 0; row -= 1) {
      for (let column = right.length - 1; column >= 0; column -= 1) {
        common[row * width + column] =
          left[row] === right[column] ? at(row + 1, column + 1) + 1 : Math.max(at(row + 1, column), at(row, column + 1));
      }
    }
  }
  let [row, column] = [0, 0];
  while (row < left.length || column < right.length) {
    if (isSmall && row < left.length && left[row] === right[column]) {
      out.push(["=", /** @type {string} */ (left[row])]);
      row += 1;
      column += 1;
    } else if (column >= right.length || (row < left.length && at(row + 1, column) >= at(row, column + 1))) {
      out.push(["-", /** @type {string} */ (left[row])]);
      row += 1;
    } else {
      out.push(["+", /** @type {string} */ (right[column])]);
      column += 1;
    }
  }
  return out;
}
