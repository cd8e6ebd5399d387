// Tests the manual's website in a real browser, opened from files as a user of the release opens it.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, mkdtempSync, readFileSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { pathToFileURL } from "node:url";

import { launch, visit } from "../../../crates/web/browser/browser.js";

/** Error messages and tasks, each with the page that must be among the first three results. */
const SEARCHES = {
  "mvcc: database space exceeded": "recover/full-volume",
  "etcdserver: no leader": "recover/troubleshooting",
  "has already been bootstrapped": "recover/does-not-start",
  "certificate signed by unknown authority": "recover/troubleshooting",
  "this member is quarantined": "recover/damaged-data",
  "lost root password": "operate/authentication",
  "replace a failed member": "operate/membership",
  "roll back to etcd": "recover/back-to-etcd",
  "restore kubeadm": "kubernetes/kubeadm",
  "quorum lost": "recover/disaster-recovery",
};

const directory = mkdtempSync(join(tmpdir(), "retcd-book-"));
const book = join(directory, "book");
const urlOf = (/** @type {string} */ path) => pathToFileURL(join(book, path));

/** @type {import("playwright-core").Browser} */
let browser;

before(async () => {
  execFileSync("tools/book", [book]);
  browser = await launch();
});

after(async () => {
  await browser?.close();
  rmSync(directory, { recursive: true });
});

/** @param {string} root @param {string} extension */
function filesUnder(root, extension) {
  const files = readdirSync(root, { recursive: true, encoding: "utf8" }).filter((file) => file.endsWith(extension));
  assert(files.length > 50, `only ${files.length} pages are in ${root}`);
  return files;
}

/** Returns whether a file and its anchor exist. @param {URL} target */
function resolves(target) {
  return existsSync(target) && (!target.hash || readFileSync(target, "utf8").includes(`id="${target.hash.slice(1)}"`));
}

test("every page is in the book, apart from the design notes", () => {
  const pages = filesUnder("docs", ".md").filter((page) => !page.startsWith("design/"));
  const missing = pages.filter((page) => !existsSync(urlOf(`docs/${page.replace(/md$/, "html")}`)));
  assert.deepEqual(missing, [], `add these pages to docs/README.md: ${missing}`);
});

test("every link and image resolves", () => {
  const broken = [];
  for (const page of filesUnder(book, ".html")) {
    const html = readFileSync(urlOf(page), "utf8");
    for (const [, link = ""] of html.matchAll(/<(?:a href|img src)="([^":]+)"/g)) {
      if (!resolves(new URL(link, urlOf(page)))) broken.push(`${page}: ${link}`);
    }
  }
  assert.deepEqual(broken, []);
});

test("a search puts the right page among the first three", () =>
  visit(browser, urlOf("index.html").href, async (page) => {
    await page.locator("#mdbook-search-toggle").click();

    const misses = [];
    for (const [query, expected] of Object.entries(SEARCHES)) {
      await page.getByRole("searchbox").fill(query);
      await page.getByRole("searchbox").press("End");
      await page.locator("#mdbook-searchresults-header", { hasText: query }).waitFor();

      const links = await page.locator("#mdbook-searchresults a").evaluateAll((all) => all.map((a) => a.getAttribute("href")));
      const first = links.slice(0, 3);
      if (!first.some((link) => link?.includes(`docs/${expected}.html`))) misses.push({ query, first });
    }
    assert.deepEqual(misses, []);
  }));

test("on a phone, a released path leads to its section, and the sidebar leads to a page that fits", () =>
  visit(
    browser,
    `${urlOf("docs/monitoring.html")}#alerts`,
    async (page) => {
      await page.waitForURL("**/docs/operate/monitoring.html#alerts");

      await page.locator("#mdbook-sidebar-toggle").click();
      await page.locator("#mdbook-sidebar").getByRole("link", { name: "Troubleshooting", exact: true }).click();
      await page.waitForURL("**/docs/recover/troubleshooting.html");
      assert.equal(await page.locator("main").evaluate((main) => main.scrollWidth - main.clientWidth), 0);
    },
    { width: 375 },
  ));
