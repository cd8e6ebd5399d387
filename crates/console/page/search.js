// The view "Search": searches keys and values at one revision.

import { identity, revealed } from "./bytes.js";
import { call } from "./calls.js";
import { copied, line, quote, spanWords } from "./command.js";
import { fill, h } from "./dom.js";
import { keyViews } from "./key-views.js";
import { name } from "./names.js";
import { countKeys, scan } from "./scan.js";
import { load } from "./session.js";
import { nothingReadable, readable } from "./spans.js";

/** @import { Found, Search, Span } from "./types.d.ts" */

/** The search stops after this many matches. */
const MAX_RESULTS = 1_000;

/** @param {HTMLElement} main */
export function search(main) {
  const text = h("input", { type: "search", "aria-label": "Search text", spellcheck: "false", required: true });
  const below = h("input", { class: "mono", placeholder: "All keys", "aria-label": "Prefix", spellcheck: "false" });
  const values = h("input", { type: "checkbox" });
  values.checked = true;
  const exact = h("input", { type: "checkbox" });
  const expression = h("input", { type: "checkbox" });
  const results = h("div", { class: "stack" });
  const form = h(
    "form",
    { class: "card row" },
    h("label", { class: "grow wide-field" }, "Search text", text),
    h("label", { class: "grow wide-field" }, "Prefix", below),
    h("label", { class: "check" }, values, "Include values"),
    h("label", { class: "check" }, exact, "Match case"),
    h("label", { class: "check", title: "For example, ^port: 80+$" }, expression, "Regular expression"),
    h("button", { class: "main" }, "Search"),
  );
  let stop = () => {};

  form.addEventListener("submit", (event) => {
    event.preventDefault();
    stop();
    void load(results, async () => {
      const spans = readable(below.value);
      if (spans.length === 0) return h("p", { class: "note" }, nothingReadable());

      // Copy the form's values, so that further typing does not affect the running search.
      const wanted = { text: text.value, expression: expression.checked, values: values.checked, caseless: !exact.checked };
      const { revision } = await call("now");
      const total = await countKeys(spans, revision);
      if (!results.isConnected) return null;
      const list = h("ul", { class: "found" });
      let found = 0;
      const running = scan({
        spans,
        total,
        ask: (span, after, signal) => call("search", { ...wanted, span, revision, after }, signal),
        take: (/** @type {Search} */ piece) => {
          found += piece.found.length;
          list.append(...piece.found.map(place));
          fill(heading, found === 0 ? "Nothing found yet" : `Found in ${found} ${found === 1 ? "key" : "keys"}`);
          if (found >= MAX_RESULTS) running.stop();
          return piece.looked;
        },
      });
      const heading = h("h2", {}, "Searching");
      void running.done.then((isWhole) => found === 0 && fill(heading, isWhole ? "Nothing found" : "Nothing found so far"));
      stop = running.stop;
      return [h("div", { class: "row" }, h("div", { class: "grow" }, heading), running.node), list, copied(spans.map((span) => likeGrep(wanted, span)).join("\n"))];
    });
  });

  fill(main, h("div", { class: "stack wide" }, keyViews("search"), form, results));
  text.focus();
  return () => stop();
}

/**
 * Returns the equivalent `etcdctl get | grep` command.
 * @param {{ text: string, expression: boolean, values: boolean, caseless: boolean }} wanted
 * @param {Span} span
 */
function likeGrep({ text, expression, values, caseless }, span) {
  const read = line(["get", ...(values ? [] : ["--keys-only"]), ...spanWords(span)]);
  return `${read} | grep -a${caseless ? "i" : ""}${expression ? "P" : "F"} -- ${quote(text)}`;
}

/** @param {Found} found */
function place({ key, excerpt }) {
  return h(
    "li",
    {},
    h("a", { class: "mono", href: `#keys/${encodeURIComponent(identity(key))}` }, name(key)),
    excerpt && h("div", { class: "mono soft cut" }, revealed(excerpt[0]), h("mark", {}, revealed(excerpt[1])), revealed(excerpt[2])),
  );
}
