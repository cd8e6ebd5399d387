// The links between the three views of the tab "Keys".

import { h } from "./dom.js";

const TITLES = { keys: "Browse", search: "Search", space: "Sizes" };

/** @param {keyof typeof TITLES} current */
export function keyViews(current) {
  const links = Object.entries(TITLES).map(([id, title]) => h("a", { href: `#${id}`, "aria-current": id === current && "page" }, title));
  return h("nav", { class: "key-views", "aria-label": "Views of the keys" }, links);
}
