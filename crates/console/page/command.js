// Builds the `etcdctl` commands that are equivalent to the page's actions.

import { ODD, escapeByte, toBytes } from "./bytes.js";
import { notify } from "./dialogs.js";
import { fill, h } from "./dom.js";
import { facts } from "./session.js";

/** @import { Entry, Octets, Span } from "./types.d.ts" */

/** The maximum length of a value that a command passes as an argument. Longer values are read from a file. */
const MAX_INLINE_LENGTH = 400;
/** The commands that can also be used inside `etcdctl txn`. */
const IN_TRANSACTIONS = ["get", "put", "del"];
const NUL_IN_KEY = "# This key contains a NUL byte, which cannot be passed as a shell argument.";

/**
 * Quotes an argument for the shell.
 * @param {Octets} octets
 */
export function quote(octets) {
  if (typeof octets === "string") {
    // Some shells, such as zsh, expand a word that starts with = to a command's path.
    if (/^[\w@%+:,./-][\w@%+=:,./-]*$/.test(octets)) return octets;
    if (!ODD.test(octets)) return `'${octets.replaceAll("'", `'\\''`)}'`;
  }
  const characters = Array.from(toBytes(octets), (byte) => {
    // dash does not know $'…', and would end the string at \'.
    const isPlain = byte >= 0x20 && byte < 0x7f && byte !== 0x27 && byte !== 0x5c;
    return isPlain ? String.fromCharCode(byte) : escapeByte(byte);
  });
  return `$'${characters.join("")}'`;
}

/**
 * Returns whether these bytes can be passed as a shell argument, which means that they contain no NUL byte. The
 * argument would end at the NUL, so the command would act on a different key.
 * @param {Octets} octets
 */
const isValidArgument = (octets) => !toBytes(octets).includes(0);

/**
 * @param {Octets[]} words
 * @param {string} [endpoint] replaces the console's endpoints
 * @returns {string}
 */
export function line(words, endpoint) {
  const { command } = facts();
  const start = endpoint === undefined ? command : [...command.filter((word) => !word.startsWith("--endpoints=")), `--endpoints=${endpoint}`];
  if (words.every(isValidArgument)) return [...start, ...words].map(quote).join(" ");
  return IN_TRANSACTIONS.includes(String(words[0])) ? transaction([], [words.map(goQuote).join(" ")]) : NUL_IN_KEY;
}

/**
 * Builds an `etcdctl txn` command. Its lines must be quoted in Go's syntax.
 * @param {string[]} conditions
 * @param {string[]} requests
 */
function transaction(conditions, requests) {
  return `${line(["txn"])} <<'END'\n${[...conditions, "", ...requests, "", ""].join("\n")}\nEND`;
}

/**
 * Adds `--` if a key starts with a dash, so that it is not parsed as a flag. The caller must put all flags before the returned arguments.
 * @param {...Octets} keys
 * @returns {Octets[]}
 */
export function keyWords(...keys) {
  return keys.some((key) => typeof key === "string" && key.startsWith("-")) ? ["--", ...keys] : keys;
}

/**
 * Returns the arguments that select a key range in `get`, `del` and `watch`.
 * @param {Span} span
 * @returns {Octets[]}
 */
export function spanWords({ from, to, prefix }) {
  if (from === "\0" && to === "\0") return ["--prefix", ""];
  if (to === "\0") return ["--from-key", ...keyWords(from)];
  if (to === "") return keyWords(from);
  return prefix ? ["--prefix", ...keyWords(from)] : keyWords(from, to);
}

/**
 * Renders an etcdctl command with a Copy button.
 * @param {...Octets} words
 */
export function command(...words) {
  return copied(line(words));
}

/**
 * Like `command`, but for a single endpoint.
 * @param {string} endpoint
 * @param {...Octets} words
 */
export function commandAt(endpoint, ...words) {
  return copied(line(words, endpoint));
}

/**
 * Builds a success notification that includes the equivalent command.
 * @param {string} text
 * @param {string} line
 * @returns {import("./dom.js").Child}
 */
export function done(text, line) {
  return [text, h("code", {}, line)];
}

/**
 * Returns the command that restores an old value.
 * @param {Octets} key
 * @param {string} revision the revision from which to read the value
 * @param {string | null} lease
 */
export function restoreLine(key, revision, lease) {
  return copyLine([`--rev=${revision}`], key, lease ? [`--lease=${lease}`] : [], key);
}

/**
 * Returns the command that copies a value exactly. `head` removes the newline that `get` appends.
 * @param {string[]} reading the flags for `get`
 * @param {Octets} from
 * @param {string[]} writing the flags for `put`
 * @param {Octets} to
 */
function copyLine(reading, from, writing, to) {
  if (!isValidArgument(from)) return NUL_IN_KEY;
  return `${line(["get", ...reading, "--print-value-only", ...keyWords(from)])} | head -c -1 | ${line(["put", ...writing, ...keyWords(to)])}`;
}

/**
 * Renders a command that updates as the user types in `fields`.
 * @param {HTMLElement[]} fields
 * @param {() => HTMLElement} draw
 */
export function follows(fields, draw) {
  const place = h("div", {}, draw());
  for (const field of fields) field.addEventListener("input", () => fill(place, draw()));
  return place;
}

/**
 * Renders the command that writes a value. Long and binary values are read from a file.
 * @param {Octets} key
 * @param {Octets} value
 * @param {string | null} lease
 */
export function putCommand(key, value, lease) {
  const flags = lease ? [`--lease=${lease}`] : [];
  const isShort = typeof value === "string" && value.length <= MAX_INLINE_LENGTH && !value.includes("\0");
  if (isShort) return copied(line(["put", ...flags, ...keyWords(key, value)]));
  return copied(isValidArgument(key) ? `${line(["put", ...flags, ...keyWords(key)])} < value-file` : NUL_IN_KEY);
}

/**
 * Renders the command that renames a key. It is one transaction if the value is short enough to be included.
 * @param {Entry} entry
 * @param {string} to
 */
export function renameCommand({ key, value, revision, lease }, to) {
  const flags = lease ? [`--lease=${lease}`] : [];
  if (value === null || toBytes(value).length > MAX_INLINE_LENGTH) {
    return copied(isValidArgument(key) ? `${copyLine([], key, flags, to)} && ${line(["del", ...keyWords(key)])}` : NUL_IN_KEY);
  }
  const conditions = [`mod(${goQuote(key)}) = "${revision}"`, `create(${goQuote(to)}) = "0"`];
  return copied(transaction(conditions, [["put", ...flags, "--", goQuote(to), goQuote(value)].join(" "), `del -- ${goQuote(key)}`]));
}

/** @param {Octets} octets */
function goQuote(octets) {
  if (typeof octets === "string") return JSON.stringify(octets);
  return `"${Array.from(toBytes(octets), escapeByte).join("")}"`;
}

/**
 * Renders the commands that the doctor recommends, adding the console's connection flags to each `etcdctl` call. A
 * command that already has `--endpoints` or `--user` keeps its own value. `etcdctl doctor --explain` is left unchanged.
 * @param {string} text
 */
export function advised(text) {
  const cluster = line([]);
  const without = (/** @type {string} */ flag) => cluster.replace(new RegExp(` ${flag}=\\S*`), "");
  return copied(text.replaceAll(/\betcdctl (?!doctor --explain)(?:(--endpoints|--user) )?/g, (_, flag) => (flag ? `${without(flag)} ${flag} ` : `${cluster} `)));
}

/** Renders text with a Copy button. @param {string} text */
export function copied(text) {
  const copy = async () => {
    await navigator.clipboard.writeText(text);
    notify("Copied.");
  };
  return h(
    "div",
    { class: "command" },
    // Wrap each word in a span, so that lines do not break at the dashes of a flag.
    h("code", {}, text.split(/([ \n])/).map((word) => (/\S/.test(word) ? h("span", {}, word) : word))),
    h("button", { type: "button", class: "quiet", title: "Copy this command", "aria-label": "Copy this command", onclick: copy }, "Copy"),
  );
}
