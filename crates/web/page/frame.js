// The page's header, its views, and the navigation between them. The URL fragment identifies what is shown, so a view
// can be bookmarked or shared with another user of the same server.

import { onState } from "./calls.js";
import { fill, h } from "./dom.js";
import { shortcut, showShortcuts } from "./keyboard.js";

/**
 * @typedef {object} View
 * @property {string} id its name in the URL fragment
 * @property {string} title
 * @property {string} key its keyboard shortcut
 * @property {(main: HTMLElement, place: string) => void | (() => void)} show renders the view, and may return a cleanup function
 * @property {string} [tab] the ID of the view under whose tab it is shown, if it has no tab of its own
 * @property {() => boolean} [isThere] whether the view is available; if not, its link is hidden
 */

/** The URL fragment that is currently shown. */
let shown = "";
const isFree = async () => true;
/** Checks whether the user may leave the current view. @type {() => Promise<boolean>} */
let free = isFree;

/**
 * Registers a check that runs before the user leaves the current view, to protect unsaved input.
 * @param {() => Promise<boolean>} question
 */
export function hold(question) {
  free = question;
}

/** @param {string} theme */
function applyTheme(theme) {
  if (theme) document.documentElement.dataset["theme"] = theme;
  else delete document.documentElement.dataset["theme"];
}

function toggleTheme() {
  const dark = matchMedia("(prefers-color-scheme: dark)").matches;
  const now = document.documentElement.dataset["theme"] ?? (dark ? "dark" : "light");
  const next = now === "dark" ? "light" : "dark";
  localStorage.setItem("theme", next);
  applyTheme(next);
}

/**
 * Navigates to a view, and optionally to a location within it.
 * @param {string} view
 * @param {string} [place]
 */
export function go(view, place = "") {
  location.hash = place ? `${view}/${encodeURIComponent(place)}` : view;
}

/**
 * Adds a location to the browser history without rendering the view again.
 * @param {string} view
 * @param {string} place
 */
export function note(view, place) {
  shown = `#${place ? `${view}/${encodeURIComponent(place)}` : view}`;
  if (shown !== location.hash) history.pushState(null, "", shown);
}

/** @returns {[string, string]} */
function where() {
  const [view = "", place = ""] = location.hash.slice(1).split("/", 2);
  try {
    return [view, decodeURIComponent(place)];
  } catch {
    return [view, ""];
  }
}

/**
 * Builds the page.
 * @param {object} options
 * @param {string} options.name
 * @param {string} options.command the command that starts this page's server
 * @param {View[]} options.views the first is the default
 * @param {HTMLElement} [options.facts] shown next to the name
 * @returns {{ show: () => void, isFree: () => Promise<boolean>, warn: (warning: string) => void }} `show` renders the current view again; `isFree` asks the user if that would discard input; `warn` shows a banner above all views, or hides it if given an empty string
 */
export function frame({ name, command, views, facts }) {
  applyTheme(localStorage.getItem("theme") ?? "");
  const main = h("main", { id: "main", tabindex: "-1" });
  const links = new Map(views.filter(({ tab }) => !tab).map((view) => [view.id, h("a", { href: `#${view.id}`, title: `Shortcut: ${view.key}` }, view.title)]));
  const banner = h("div", { class: "banner", role: "alert", hidden: true });
  const head = h(
    "header",
    { class: "top" },
    h("a", { class: "skip", href: "#main", onclick: (/** @type {Event} */ event) => (event.preventDefault(), main.focus()) }, "Skip to content"),
    h("div", { class: "name" }, h("img", { src: "icon.svg", alt: "", width: 22, height: 22 }), h("strong", {}, name)),
    facts,
    h(
      "div",
      { class: "tools" },
      h("button", { class: "quiet", title: "Toggle dark mode", "aria-label": "Toggle dark mode", onclick: toggleTheme }, "◐"),
      h("button", { class: "quiet", title: "Keyboard shortcuts (?)", "aria-label": "Keyboard shortcuts", onclick: showShortcuts }, "?"),
    ),
    h("nav", { "aria-label": "Views" }, [...links.values()]),
  );
  document.body.replaceChildren(head, banner, main);

  let state = "connecting";
  let warning = "";
  function draw() {
    const isConnected = state === "here" || state === "connecting";
    banner.hidden = isConnected && warning === "";
    if (state === "gone") {
      fill(banner, "Lost the connection to this page's server. The data shown may be out of date. If the server has exited, start it again: ", h("code", {}, command));
    } else if (state === "shut-out") {
      fill(banner, "This page is not authorized. Open the URL that ", h("code", {}, command), " printed, including its token.");
    } else fill(banner, warning);
  }
  onState((next) => {
    state = next;
    draw();
  });

  /** @type {void | (() => void)} */
  let end;
  /** @type {(() => void)[]} */
  let shortcuts = [];
  function show() {
    free = isFree;
    shown = location.hash;
    const [id, place] = where();
    const present = views.filter(({ isThere }) => !isThere || isThere());
    const view = present.find((view) => view.id === id) ?? /** @type {View} */ (present[0]);
    for (const forget of shortcuts) forget();
    shortcuts = present.map((view) => shortcut(view.key, view.title, () => go(view.id)));
    for (const [id, link] of links) {
      link.hidden = !present.some((view) => view.id === id);
      if (id === (view.tab ?? view.id)) link.setAttribute("aria-current", "page");
      else link.removeAttribute("aria-current");
    }
    document.title = `${view.title} · ${name}`;
    if (end) end();
    main.replaceChildren();
    end = view.show(main, place);
  }
  addEventListener("hashchange", async () => {
    if (await free()) show();
    else history.replaceState(null, "", shown || "#");
  });
  show();
  return {
    show,
    isFree: () => free(),
    warn(next) {
      warning = next;
      draw();
    },
  };
}
