// The view "Sizes": space usage by prefix, and the largest keys.

import { clock, count, identified, identity, size } from "./bytes.js";
import { call } from "./calls.js";
import { copied, line, spanWords } from "./command.js";
import { fill, h, throttled } from "./dom.js";
import { go } from "./frame.js";
import { keyViews } from "./key-views.js";
import { name } from "./names.js";
import { countKeys, scan } from "./scan.js";
import { load } from "./session.js";
import { nothingReadable, readable } from "./spans.js";

/** @import { Measure, Octets } from "./types.d.ts" */

const LARGEST = 15;

/**
 * @param {HTMLElement} main
 * @param {string} folder
 */
export function space(main, folder) {
  const prefix = folder ? identified(folder) : "";
  const spans = readable(prefix);
  const separator = localStorage.getItem("separator") ?? "/";
  /** @type {Map<string, { folder: Octets, keys: number, bytes: number }>} */
  const sums = new Map();
  /** @type {[Octets, number][]} */
  let largest = [];
  const folders = h("tbody");
  const keys = h("tbody");
  let stop = () => {};

  const drawSoon = throttled(draw);
  function draw() {
    const rows = [...sums.values()].sort((one, other) => other.bytes - one.bytes);
    const total = rows.reduce((sum, { bytes }) => sum + bytes, 0) || 1;
    const row = (/** @type {(typeof rows)[0]} */ { folder, keys, bytes }) => {
      const isHere = identity(folder) === identity(prefix);
      const label = isHere ? h("span", { class: "soft" }, "keys that are not in a subfolder") : h("a", { class: "mono", href: `#space/${encodeURIComponent(identity(folder))}` }, name(folder));
      const share = h("meter", { min: 0, max: 1, value: bytes / total, "aria-label": `${Math.round((bytes / total) * 100)} %` });
      return h("tr", {}, h("td", {}, label), h("td", { class: "share" }, share), h("td", { class: "number" }, size(bytes)), h("td", { class: "number" }, count(keys)));
    };
    fill(folders, rows.slice(0, 200).map(row));
    fill(
      keys,
      largest.map(([key, bytes]) => h("tr", {}, h("td", {}, h("a", { class: "mono", href: `#keys/${encodeURIComponent(identity(key))}` }, name(key))), h("td", { class: "number" }, size(bytes)))),
    );
  }

  const place = h("div");
  fill(main, h("div", { class: "stack wide" }, keyViews("space"), place));
  void load(place, async () => {
    if (spans.length === 0) return h("p", { class: "note" }, nothingReadable());

    const { revision } = await call("now");
    const total = await countKeys(spans, revision);
    // Do not start the scan if the user has left the view.
    if (!place.isConnected) return null;
    const running = scan({
      spans,
      total,
      ask: (span, after, signal) => call("measure", { span, prefix, separator, revision, after }, signal),
      take: (/** @type {Measure} */ piece) => {
        let read = 0;
        for (const [folder, keys, bytes] of piece.folders) {
          const sum = sums.get(identity(folder)) ?? { folder, keys: 0, bytes: 0 };
          sums.set(identity(folder), { folder, keys: sum.keys + keys, bytes: sum.bytes + bytes });
          read += keys;
        }
        largest = [...largest, ...piece.largest].sort((one, other) => other[1] - one[1]).slice(0, LARGEST);
        drawSoon();
        return read;
      },
    });
    stop = running.stop;
    const up = prefix && h("button", { onclick: () => go("space") }, "All keys");
    return h(
      "div",
      { class: "stack" },
      h("div", { class: "row" }, h("h1", { class: "grow" }, prefix ? ["Space used under ", h("code", {}, name(prefix))] : "Space used by prefix"), up, running.node),
      h("div", { class: "card table" }, h("table", {}, h("thead", {}, h("tr", {}, h("th", {}, "Prefix"), h("th", { class: "share" }), h("th", { class: "number" }, "Size"), h("th", { class: "number" }, "Keys"))), folders)),
      h("h2", {}, "Largest keys"),
      h("div", { class: "card table" }, h("table", {}, keys)),
      h("p", { class: "soft" }, `Sizes of keys and values at ${clock()}. The database also holds earlier revisions until they are compacted.`),
      copied(spans.map((span) => line(["get", "--count-only", "--write-out=fields", ...spanWords(span)])).join("\n")),
    );
  });
  return () => stop();
}
