// Detects the format of a value, and pretty-prints JSON without altering any token.

import { revealed } from "./bytes.js";
import { call } from "./calls.js";
import { h } from "./dom.js";

/** @import { Child } from "./dom.js" */
/** @typedef {"json" | "yaml" | "toml" | "text"} Format */

/** A JSON token: a string, a number or literal, or punctuation. */
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[^\s{}[\]:,"]+|[{}[\]:,]/g;
/** The number of leading characters that are used to guess the format. */
const GUESS_LENGTH = 10_000;
/** JSON that is nested more deeply is not indented, because the result would grow with the square of the depth. */
const MAX_DEPTH = 50;

/** @param {string} text */
export function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/**
 * Guesses the format of a text. Anything without a recognisable structure is plain text.
 * @param {string} text
 * @returns {Format}
 */
export function guess(text) {
  if (/^\s*[{[]/.test(text) && isJson(text)) return "json";
  const start = text.slice(0, GUESS_LENGTH);
  if (/^\s*(\[[\w."-]+\]\s*$|[\w."-]+\s*=\s*\S)/m.test(start) && !/^[\w"-]+:\s/m.test(start)) return "toml";
  if (/^(---|[\w"./-]+:(\s|$))/m.test(start) && start.includes("\n")) return "yaml";
  return "text";
}

/**
 * Checks the syntax of a text. Also returns the formatted text, if formatting loses nothing.
 * @param {Format} format
 * @param {string} text
 * @returns {Promise<{ problem: string | null, formatted?: string | null }>}
 */
export async function check(format, text) {
  if (format === "text") return { problem: null };
  if (format !== "json") return call("check", { format, text });
  try {
    JSON.parse(text);
    return { problem: null, formatted: indent(text) };
  } catch (error) {
    return { problem: error instanceof Error ? error.message : String(error) };
  }
}

/**
 * Indents JSON, with one member per line. Tokens are kept as they are, including long numbers and duplicate names.
 * Returns null if it is nested too deeply.
 * @param {string} json
 */
export function indent(json) {
  let depth = 0;
  let out = "";
  const newLine = () => `\n${"  ".repeat(depth)}`;
  const tokens = json.match(TOKEN) ?? [];
  for (const [place, token] of tokens.entries()) {
    const next = tokens[place + 1];
    if (token === "{" || token === "[") {
      depth += 1;
      if (depth > MAX_DEPTH) return null;
      out += token;
      if (next !== "}" && next !== "]") out += newLine();
    } else if (token === "}" || token === "]") {
      depth -= 1;
      const before = tokens[place - 1];
      out += before === "{" || before === "[" ? token : newLine() + token;
    } else if (token === ",") out += token + newLine();
    else out += token === ":" ? ": " : token;
  }
  return out;
}

/**
 * Adds syntax highlighting to JSON, and reveals invisible characters.
 * @param {string} json
 * @returns {Child[]}
 */
export function colour(json) {
  /** @type {Child[]} */
  const parts = [];
  let end = 0;
  for (const match of json.matchAll(TOKEN)) {
    const [token] = match;
    parts.push(revealed(json.slice(end, match.index)));
    end = match.index + token.length;
    const isName = token.startsWith('"') && /^\s*:/.test(json.slice(end, end + 20));
    const kind = isName ? "name" : token.startsWith('"') ? "string" : /^[\w-]/.test(token) ? "word" : "";
    parts.push(kind ? h("span", { class: `json-${kind}` }, revealed(token)) : token);
  }
  return [...parts, revealed(json.slice(end))];
}
