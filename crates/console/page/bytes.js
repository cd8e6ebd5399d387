// Converts and formats keys and values. They arrive as strings if they are valid UTF-8, and otherwise in base64.

import { h } from "./dom.js";

/** @import { Octets } from "./types.d.ts" */
/** @import { Child } from "./dom.js" */

/** Invisible characters, and characters that change the text direction. */
export const ODD = /[\p{Control}\p{Default_Ignorable_Code_Point}\u2028\u2029\ufff9-\ufffb]/u;

/** Matches a run of such characters in a value, where tabs and line breaks are ordinary. */
export const HIDDEN = new RegExp(`((?:(?!\\t|\\n|\\r\\n)${ODD.source})+)`, "u");

/** Matches a leading or trailing space, which the user would not notice in a key name. */
const BARE = /^ | $/;

/**
 * Encodes bytes as a unique string, for use in URLs and as a map key.
 * @param {Octets} octets
 */
export function identity(octets) {
  return typeof octets === "string" ? `t${octets}` : `b${octets.base64}`;
}

/**
 * Decodes the result of `identity`.
 * @param {string} text
 * @returns {Octets}
 */
export function identified(text) {
  return text.startsWith("b") ? { base64: text.slice(1) } : text.slice(1);
}

/**
 * @param {Octets} octets
 * @returns {Uint8Array}
 */
export function toBytes(octets) {
  if (typeof octets === "string") return new TextEncoder().encode(octets);
  return Uint8Array.from(atob(octets.base64), (character) => character.charCodeAt(0));
}

/**
 * @param {Uint8Array} bytes
 * @returns {Octets}
 */
export function fromBytes(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return { base64: toBase64(bytes) };
  }
}

/** @param {Uint8Array} bytes */
export function toBase64(bytes) {
  let text = "";
  for (let start = 0; start < bytes.length; start += 0x8000) {
    text += String.fromCharCode(...bytes.subarray(start, start + 0x8000));
  }
  return btoa(text);
}

/**
 * Renders a key. Invisible characters are escaped and highlighted.
 * @param {Octets} octets
 * @returns {Child[]}
 */
export function name(octets) {
  const text = written(octets);
  return text.map(([part, odd]) => (odd ? h("span", { class: "odd" }, part) : part));
}

/**
 * Renders the text of a value. Invisible characters other than tabs and line breaks are escaped and highlighted.
 * @param {string} text
 * @returns {Child[]}
 */
export function revealed(text) {
  // The matches are at the odd positions.
  return text.split(HIDDEN).map((part, place) => (place % 2 === 0 ? part : h("span", { class: "odd" }, Array.from(part, escaped).join(""))));
}

/** @param {string} character */
function escaped(character) {
  if (character === "\n") return "\\n";
  if (character === "\t") return "\\t";

  const code = /** @type {number} */ (character.codePointAt(0));
  const digits = (/** @type {number} */ length) => code.toString(16).padStart(length, "0");
  if (code <= 0xff) return `\\x${digits(2)}`;
  return code <= 0xffff ? `\\u${digits(4)}` : `\\U${digits(8)}`;
}

/**
 * Like `name`, but returns a plain string.
 * @param {Octets} octets
 */
export function plainName(octets) {
  return written(octets)
    .map(([part]) => part)
    .join("");
}

/**
 * @param {Octets} octets
 * @returns {[string, boolean][]}
 */
function written(octets) {
  if (typeof octets === "string" && !ODD.test(octets) && !BARE.test(octets)) return [[octets, false]];
  /** @type {[string, boolean][]} */
  const parts = [];
  const add = (/** @type {string} */ part, /** @type {boolean} */ odd) => {
    const last = parts.at(-1);
    if (last && last[1] === odd) last[0] += part;
    else parts.push([part, odd]);
  };
  if (typeof octets === "string") {
    const [start, end] = [octets.length - octets.trimStart().length, octets.trimEnd().length];
    let place = 0;
    for (const character of octets) {
      const isBare = character === " " && (place < start || place >= end);
      place += character.length;
      if (!ODD.test(character) && !isBare) add(character, false);
      else add(escaped(character), true);
    }
  } else {
    for (const byte of toBytes(octets)) {
      if (byte >= 0x20 && byte < 0x7f) add(String.fromCharCode(byte), false);
      else add(`\\x${byte.toString(16).padStart(2, "0")}`, true);
    }
  }
  return parts;
}

/**
 * Returns the part of a key that follows a prefix.
 * @param {Octets} key
 * @param {Octets} prefix
 * @returns {Octets}
 */
export function withoutPrefix(key, prefix) {
  if (typeof key === "string" && typeof prefix === "string") return key.slice(prefix.length);
  return fromBytes(toBytes(key).subarray(toBytes(prefix).length));
}

/**
 * Formats bytes as `xxd` does, 16 per line.
 * @param {Uint8Array} bytes
 */
export function dump(bytes) {
  const lines = [];
  for (let start = 0; start < bytes.length; start += 16) {
    const row = [...bytes.subarray(start, start + 16)];
    const digits = row.map((byte) => byte.toString(16).padStart(2, "0"));
    const pairs = Array.from({ length: 8 }, (_, pair) => digits.slice(pair * 2, pair * 2 + 2).join("").padEnd(4));
    const letters = row.map((byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : ".")).join("");
    lines.push(`${start.toString(16).padStart(8, "0")}: ${pairs.join(" ")}  ${letters}`);
  }
  return lines.join("\n");
}

/** Formats a size in powers of 1000, so that it agrees with etcdctl and with the doctor's findings. @param {number} bytes */
export function size(bytes) {
  const units = ["B", "kB", "MB", "GB", "TB"];
  let unit = 0;
  while (bytes >= 1_000 && unit < units.length - 1) {
    bytes /= 1_000;
    unit += 1;
  }
  return `${unit === 0 || bytes >= 9.95 ? Math.round(bytes) : bytes.toFixed(1)} ${units[unit]}`;
}

/** Returns the current time of day, to label when data was loaded. */
export const clock = () => new Date().toLocaleTimeString([], { hour: "2-digit", minute: "2-digit" });

/**
 * Formats a number with thousands separators. 64-bit numbers are passed as strings.
 * @param {number | string} number
 */
export function count(number) {
  return BigInt(typeof number === "number" ? Math.round(number) : number).toLocaleString("en");
}

/** Formats a rate. @param {number} value */
export const perSecond = (value) => `${value >= 10 ? count(value) : value.toFixed(1)} / s`;
