// The lesson panel: the list of lessons, and the text of the current one.

import { h } from "./dom.js";
import { part } from "./part.js";

/** @typedef {import("./state.js").State["lesson"]} Lesson */
/** @typedef {import("./state.js").Tone} Tone */

/**
 * @param {[string, string][]} known
 * @param {(line: string) => void} execute
 */
export function lessons(known, execute) {
  const title = h("h2");
  const said = h("div", { class: "said", "aria-live": "polite" });
  const go = h("div");
  const list = h(
    "ul",
    { class: "lessons" },
    known.map(([name, text]) => h("li", {}, h("button", { class: "quiet", title: `lesson ${name}`, onclick: () => execute(`lesson ${name}`) }, text))),
  );
  // Some systems hide scroll bars, so a button shows that the list goes on.
  const more = h("button", { class: "more-lessons", onclick: () => list.scrollBy({ top: 0.8 * list.clientHeight }) }, "More lessons ↓");
  const showMore = () => more.classList.toggle("at-end", list.scrollTop + list.clientHeight >= list.scrollHeight - 1);
  list.addEventListener("scroll", showMore);
  new ResizeObserver(showMore).observe(list);

  // In the single-column layout, an expanded list would push the members far down the page.
  const choice = h("details", { open: !matchMedia("(max-width: 1000px)").matches }, h("summary", {}, `All ${known.length} lessons`), list, more);

  const drawTitle = part(title, (/** @type {string} */ text) => text);
  const drawSaid = part(said, (/** @type {[Tone, string][]} */ lines) =>
    lines.map(([tone, text]) => h("p", { class: tone }, tone === "command" ? h("code", {}, `> ${text}`) : text)),
  );
  const drawGo = part(go, (/** @type {boolean} */ waits) => waits && h("button", { class: "main", title: "next", "data-place": "next", onclick: () => execute("next") }, "Continue"));
  let name = "";
  let count = 0;
  return {
    node: h("section", { class: "card stack lesson" }, title, said, go, choice),
    /** @param {Lesson} lesson */
    show(lesson) {
      drawTitle(lesson ? lesson.title : "Lessons");
      const lines = lesson?.said ?? [];
      drawSaid(lines);
      if (lines.length !== count) {
        count = lines.length;
        // Scroll to the newest text.
        said.scrollTop = said.scrollHeight;
      }
      drawGo(lesson?.waits ?? false);
      if ((lesson?.name ?? "") !== name) {
        name = lesson?.name ?? "";
        choice.open = !lesson;
      }
    },
  };
}
