// Renders the names of keys, users and roles so that two different names do not look alike.
//
// A character is escaped unless it is known to be easy to tell apart. The escapes are Go's: `\xff` is a byte, `\u00ff`
// is a character, and `\\` is a backslash.

import { escapeByte, escapeCharacter, fromBytes, toBytes } from "./bytes.js";
import { h } from "./dom.js";

/** @import { Octets } from "./types.d.ts" */
/** @import { Child } from "./dom.js" */

/** A word in the three alphabets that share letter shapes, a word in katakana, a run of spaces, or one character. */
const TOKEN = /[\p{sc=Latin}\p{sc=Greek}\p{sc=Cyrillic}]+|[\p{sc=Katakana}ー]+| +|./gsu;

/** The tokens that are shown as they are. A word must be in one script, and have a letter that no other script has. */
const UNMISTAKABLE = [
  /^[A-Za-zÀ-ÏÑ-ÖØ-öø-ķĹ-žƠơƯưẠ-ỹ]+$/u,
  /^(?=.*[БбвГгДдЖжИиЙйЛлмнПптФфЦцЧчШшЩщЪъЫыЭэЮюЯя])[Ѐ-џҐґ]+$/u,
  /^(?=.*[βδεζηθλμξπσςτφψωέήώΔΘΞΣΨΩ])[Ά-ώ]+$/u,
  /^(?=.*[^エカタトニノハヘベペロー])[ァ-ヺー]+$/u,
  /^[\p{Unified_Ideograph}ぁ-ゖ가-힣\p{Emoji_Presentation}]$/u,
  /^(?=[\p{Letter}\p{Mark}])[\p{sc=Arabic}\p{sc=Hebrew}\p{sc=Thai}\p{sc=Devanagari}]$/u,
];

/** Printable ASCII, except for the space and the backslash. */
const PLAIN = /^[!-[\]-~]+$/;
const RIGHT_TO_LEFT = /([\p{sc=Arabic}\p{sc=Hebrew}]+)/u;

/** If neighbours share more bytes than this, `nameAmong` keeps their difference visible. */
const LONG_BEGINNING = 20;
const BYTES_BEFORE_DIFFERENCE = 6;

/**
 * Renders a name, with its escapes highlighted.
 * @param {Octets} octets
 * @returns {Child[]}
 */
export function name(octets) {
  // A right-to-left word is isolated, because it would change the order of the text around it.
  const isolated = (/** @type {string} */ text) => text.split(RIGHT_TO_LEFT).map((piece, place) => (place % 2 === 0 ? piece : h("bdi", {}, piece)));
  return partsOf(octets).map(({ text, isEscape }) => (isEscape ? h("span", { class: "odd" }, text) : isolated(text)));
}

/**
 * Like `name`, but returns a plain string.
 * @param {Octets} octets
 */
export function plainName(octets) {
  return partsOf(octets)
    .map(({ text }) => text)
    .join("");
}

/**
 * Like `name`, for a text in which the server has already escaped the unprintable characters.
 * @param {string} text
 * @returns {Child[]}
 */
export function escapedName(text) {
  return text.split("\\").map((piece, place) => [place > 0 && "\\", name(piece)]);
}

/**
 * Renders a name for one line of a sorted list. If the line is too short, the beginning that the name shares with a
 * neighbour is shortened first.
 * @param {Octets} octets
 * @param {Octets[]} neighbours
 * @returns {Child}
 */
export function nameAmong(octets, neighbours) {
  const bytes = toBytes(octets);
  const sharedWith = (/** @type {Uint8Array} */ other) => {
    const difference = bytes.findIndex((byte, place) => byte !== other[place]);
    return difference < 0 ? bytes.length : difference;
  };
  const shared = Math.max(0, ...neighbours.map(toBytes).map(sharedWith));
  if (shared <= LONG_BEGINNING) return h("span", { class: "cut" }, name(octets));

  const startsCharacter = (/** @type {number} */ byte) => (byte & 0xc0) !== 0x80;
  const cut = Math.max(0, bytes.subarray(0, shared - BYTES_BEFORE_DIFFERENCE).findLastIndex(startsCharacter));
  return [h("span", { class: "cut shared" }, name(fromBytes(bytes.subarray(0, cut)))), h("span", { class: "cut" }, name(fromBytes(bytes.subarray(cut))))];
}

/** @param {Octets} octets */
function partsOf(octets) {
  const isText = typeof octets === "string";
  // Binary data becomes one character per byte.
  const whole = isText ? octets : atob(octets.base64);

  /** @type {{ text: string, isEscape: boolean }[]} */
  const parts = [];
  const add = (/** @type {string} */ text, /** @type {boolean} */ isEscape) => {
    const last = parts.at(-1);
    if (last?.isEscape === isEscape) last.text += text;
    else parts.push({ text, isEscape });
  };

  for (const { 0: token, index } of whole.matchAll(TOKEN)) {
    const isInnerSpace = token === " " && index > 0 && index < whole.length - 1;
    if (PLAIN.test(token) || isInnerSpace || (isText && isUnmistakable(token))) {
      add(token, false);
      continue;
    }

    for (const character of token) {
      if (PLAIN.test(character)) add(character, false);
      else add(isText || character < "\x80" ? escapeCharacter(character) : escapeByte(character.charCodeAt(0)), true);
    }
  }
  return parts;
}

/** @param {string} token */
function isUnmistakable(token) {
  return token === token.normalize("NFKC") && UNMISTAKABLE.some((pattern) => pattern.test(token));
}
