// Converts and formats keys and values. They arrive as strings if they are valid UTF-8, and otherwise in base64.

import { h } from "./dom.js";

/** @import { Octets } from "./types.d.ts" */
/** @import { Child } from "./dom.js" */

/** Invisible characters, unusual spaces, and characters that change the text direction. */
export const ODD = /[\p{Control}\p{Default_Ignorable_Code_Point}\u00a0\u1680\u2000-\u200a\u2028\u2029\u202f\u205f\u2800\u3000\ufff9-\ufffb]/u;

/** Matches a run of such characters in a value, where tabs and line breaks are ordinary. */
export const HIDDEN = new RegExp(`((?:(?!\\t|\\n|\\r\\n)${ODD.source})+)`, "u");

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
 * Renders the text of a value. Invisible characters other than tabs and line breaks are escaped and highlighted.
 * @param {string} text
 * @returns {Child[]}
 */
export function revealed(text) {
  // The matches are at the odd positions.
  return text.split(HIDDEN).map((part, place) => (place % 2 === 0 ? part : h("span", { class: "odd" }, Array.from(part, escapeCharacter).join(""))));
}

/** @type {Record<string, string>} */
const SHORT_ESCAPES = { "\n": "\\n", "\t": "\\t", "\\": "\\\\" };

/** @param {string} character */
export function escapeCharacter(character) {
  const code = /** @type {number} */ (character.codePointAt(0));
  if (code < 0x80) return SHORT_ESCAPES[character] ?? escapeByte(code);

  const digits = code.toString(16);
  return code <= 0xffff ? `\\u${digits.padStart(4, "0")}` : `\\U${digits.padStart(8, "0")}`;
}

/** @param {number} byte */
export const escapeByte = (byte) => `\\x${byte.toString(16).padStart(2, "0")}`;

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
