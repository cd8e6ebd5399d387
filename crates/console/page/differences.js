// A line-by-line diff of two values.

import { dump, revealed, toBytes } from "./bytes.js";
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
/** Longer values are truncated before they are compared. */
const MAX_LENGTH = 400_000;

/**
 * Returns the offset from which to compare long texts: shortly before their first difference.
 * @param {Octets} old
 * @param {Octets} now
 */
function beginning(old, now) {
  if (typeof old !== "string" || typeof now !== "string" || Math.max(old.length, now.length) <= MAX_LENGTH) return 0;
  let same = 0;
  while (same < old.length && old[same] === now[same]) same += 1;
  return Math.max(0, same - 200);
}

/**
 * Splits a value into lines. JSON is indented first, and binary data becomes a hex dump.
 * @param {Octets} value
 * @param {number} start
 */
function lines(value, start) {
  if (value === "") return [];
  if (typeof value !== "string") return dump(toBytes(value).subarray(0, MAX_LENGTH / 4)).split("\n");
  const text = value.slice(start, start + MAX_LENGTH);
  return (isJson(text) ? indent(text) : text).split("\n");
}

/**
 * Marks each line as unchanged (`=`), removed (`-`) or added (`+`).
 * @param {string[]} old
 * @param {string[]} now
 * @returns {["=" | "-" | "+", string][]}
 */
export function compare(old, now) {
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
 * @returns {["=" | "-" | "+", string][]}
 */
function middle(left, right) {
  /** @type {["=" | "-" | "+", string][]} */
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

/**
 * @param {Octets} old
 * @param {Octets} now
 */
export function differences(old, now) {
  const start = beginning(old, now);
  const compared = compare(lines(old, start), lines(now, start));
  const near = compared.map((_, place) => compared.slice(Math.max(0, place - AROUND), place + AROUND + 1).some(([mark]) => mark !== "="));
  if (!near.includes(true)) {
    return h("p", { class: "soft" }, old === now || JSON.stringify(old) === JSON.stringify(now) ? "The values are identical." : "No differences to show: either only whitespace differs, or the values are too long to be compared in full.");
  }
  // A carriage return at the end of a line matters only if the line endings have changed.
  const hasCrlf = (/** @type {Octets} */ value) => typeof value === "string" && value.includes("\r\n");
  const visible = (/** @type {string} */ line) => (old === "" || hasCrlf(old) === hasCrlf(now) ? line.replace(/\r$/, "") : line);
  const shown = compared.flatMap(([mark, line], place) => {
    if (near[place]) return [h("div", { class: mark === "+" ? "new" : mark === "-" ? "old" : "" }, revealed(`${mark === "=" ? " " : mark} ${visible(line)}`))];
    return near[place - 1] || place === 0 ? [h("div", { class: "soft" }, "  …")] : [];
  });
  return h("div", { class: "differences mono", tabindex: "0", "aria-label": "Differences" }, shown);
}
