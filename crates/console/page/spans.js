// Key ranges, and the parts of them that the user may read or write.

import { fromBytes, toBytes } from "./bytes.js";
import { h } from "./dom.js";
import { name } from "./names.js";
import { facts } from "./session.js";

/** @import { Octets, Span } from "./types.d.ts" */
/** @import { Child } from "./dom.js" */

/**
 * Returns the ranges of the keys with this prefix that the user may read. They are sorted and do not overlap.
 * @param {Octets} prefix
 * @returns {Span[]}
 */
export function readable(prefix) {
  const wanted = startingWith(prefix);
  return facts().spans.flatMap((granted) => {
    if (covers(granted, wanted)) return [wanted];
    if (covers(wanted, granted)) return [granted];

    const from = compare(granted.from, wanted.from) > 0 ? granted.from : wanted.from;
    const to = endsAfter(granted, wanted) ? wanted.to : granted.to;
    return contains(granted, from) && contains(wanted, from) ? [{ from, to }] : [];
  });
}

/** Returns whether the user may change all these keys. Nobody may with `--read-only`. @param {Span} span */
export const mayWrite = (span) => facts().writable.some((granted) => covers(granted, span));

/** Returns the range of one key. @param {Octets} key */
export const only = (key) => ({ from: key, to: "" });

/** @param {Span} span */
export const isEverything = ({ from, to }) => from === "\0" && to === "\0";

/**
 * @param {Span} span
 * @param {Octets} key
 */
export const contains = (span, key) => covers(span, only(key));

/**
 * Names a range, for use inside a sentence.
 * @param {Span} span
 * @returns {Child}
 */
export function inWords(span) {
  const [from, to] = [span.from, span.to].map((key) => h("code", {}, name(key)));
  if (isEverything(span)) return "all keys";
  if (span.prefix) return ["all keys with the prefix ", from];
  if (span.to === "") return ["the key ", from];
  return span.to === "\0" ? ["all keys from ", from, " onwards"] : ["all keys from ", from, " up to, but not including, ", to];
}

/** Explains why `readable` has found no range. */
export function nothingReadable() {
  const { spans } = facts();
  if (spans.length === 0) return "This user cannot read any keys.";
  return ["This user cannot read keys with this prefix, only ", spans.map((span, place) => [place > 0 && " and ", inWords(span)]), "."];
}

/**
 * Compares two keys in etcd's order.
 * @param {Octets} one
 * @param {Octets} other
 */
export function compare(one, other) {
  const [left, right] = [toBytes(one), toBytes(other)];
  const place = left.findIndex((byte, place) => byte !== right[place]);
  return place < 0 ? left.length - right.length : (left[place] ?? 0) - (right[place] ?? -1);
}

/**
 * @param {Span} outer
 * @param {Span} inner
 */
function covers(outer, inner) {
  return compare(outer.from, inner.from) <= 0 && !endsAfter(inner, outer);
}

/**
 * @param {Span} one
 * @param {Span} other
 */
function endsAfter(one, other) {
  if (other.to === "\0") return false;
  const end = (/** @type {Span} */ { from, to }) => (to === "" ? fromBytes(Uint8Array.from([...toBytes(from), 0])) : to);
  return one.to === "\0" || compare(end(one), end(other)) > 0;
}

/**
 * Returns the range of all keys with this prefix. For its end, trailing 0xff bytes are dropped and the last byte is incremented.
 * @param {Octets} prefix
 * @returns {Span}
 */
function startingWith(prefix) {
  const bytes = toBytes(prefix);
  if (bytes.length === 0) return { from: "\0", to: "\0", prefix: false };

  const end = bytes.slice(0, bytes.findLastIndex((byte) => byte < 0xff) + 1);
  if (end.length === 0) return { from: prefix, to: "\0", prefix: true };
  end[end.length - 1] = /** @type {number} */ (end.at(-1)) + 1;
  return { from: prefix, to: fromBytes(end), prefix: true };
}
