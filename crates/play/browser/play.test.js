// Tests the playground in a real browser: killing members, cutting links, and completing a lesson.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { launch, start, visit } from "../../web/browser/browser.js";

/** @typedef {import("playwright-core").Page} Page */

/** @type {Awaited<ReturnType<typeof launch>>} */
let browser;
/** @type {Awaited<ReturnType<typeof start>>} */
let server;
let url = "";

const STEP_TIMEOUT = 60_000;

before(async () => {
  [browser, server] = await Promise.all([launch(), start("etcd", ["play"], /token=/)]);
  url = server.line.slice(server.line.indexOf("http"));
});

after(async () => {
  await Promise.all([browser?.close(), server?.end()]);
});

const leader = (/** @type {Page} */ page) => page.locator(".ball.leader").first();

test("the leader is killed with only the keyboard, and another member is elected", () =>
  visit(browser, url, async (page) => {
    await leader(page).waitFor({ timeout: STEP_TIMEOUT });
    let old = "";
    do {
      // The leader may change in the meantime.
      old = await leader(page).locator("strong").innerText({ timeout: STEP_TIMEOUT });
      await page.keyboard.press(old.slice(1));
      await page.getByRole("heading", { name: new RegExp(`^${old} `) }).waitFor();
    } while (!(await page.getByRole("heading", { name: `${old} (leader)` }).isVisible()));
    await page.getByRole("button", { name: "Kill", exact: true }).focus();
    await page.keyboard.press("Enter");
    await page.locator(".ball.leader strong", { hasNotText: old }).first().waitFor({ timeout: STEP_TIMEOUT });
    await page.getByRole("button", { name: "Start", exact: true }).click();
    await page.getByRole("heading", { name: `${old} (follower)` }).waitFor({ timeout: STEP_TIMEOUT });
    await page.getByText(`> kill ${old}`).waitFor();
  }));

test("a link is cut one way and healed, and an unknown command shows an error", () =>
  visit(browser, url, async (page) => {
    await leader(page).waitFor({ timeout: STEP_TIMEOUT });
    await page.getByRole("button", { name: "Cut one way" }).first().click();
    await page.getByText("one way", { exact: true }).waitFor();
    await page.getByRole("button", { name: "Heal all links" }).click();
    await page.getByText("one way", { exact: true }).waitFor({ state: "detached" });
    await page.getByLabel("Command").fill("put <b>bold</b> 1");
    await page.keyboard.press("Enter");
    await page.getByText("> put <b>bold</b> 1").waitFor();
    await page.getByLabel("Command").fill("kil m1");
    await page.keyboard.press("Enter");
    await page.getByText('there is no command "kil"').waitFor();
  }));

test("acknowledged writes are verified, and earlier states can be reviewed", () =>
  visit(browser, url, async (page) => {
    await page.getByRole("button", { name: "Start writing", exact: true }).click();
    await page.getByText(/^[1-9]\d* succeeded/).waitFor({ timeout: STEP_TIMEOUT });
    await page.getByRole("button", { name: "Verify writes" }).click();
    await page.getByText(/^All [1-9]\d* acknowledged writes/).waitFor({ timeout: STEP_TIMEOUT });
    await page.getByText("identical on all members").waitFor({ timeout: STEP_TIMEOUT });
    await page.getByRole("slider").press("Home");
    await page.getByText(/\d s ago/).waitFor();
    await page.locator(".actions[inert]").waitFor();
    await page.getByRole("button", { name: "Back to now" }).click();
    await page.getByRole("button", { name: "Stop writing" }).click();
  }));

test("a check covers all writes, and a failed check replaces the verdict", () =>
  visit(browser, url, async (page) => {
    const press = (/** @type {string} */ name) => page.getByRole("button", { name, exact: true }).click();
    const verdict = page.locator("p", { hasText: "Last check:" });
    const succeeded = async () => parseInt(await page.getByText(/^\d+ succeeded/).innerText());
    const writeMore = async () => {
      await press("Start writing");
      await page.getByRole("button", { name: "Stop writing" }).waitFor();
      await page.getByText(/^\d+ succeeded/).filter({ hasNotText: new RegExp(`^(0|${await succeeded()}) `) }).waitFor();
      await press("Stop writing");
    };

    await writeMore();
    const earlier = await succeeded();
    await writeMore();
    await press("Verify writes");
    await page.waitForFunction((earlier) => Number(/All (\d+) acknowledged/.exec(document.body.innerText)?.[1]) > earlier, earlier);

    // The endpoints are there at once after a reload.
    await page.getByRole("link", { name: "Commands" }).click();
    await page.reload();
    const [endpoint] = /http:[^,\s]+/.exec(await page.getByText("export ETCDCTL_ENDPOINTS=http").innerText()) ?? [];
    const post = async (/** @type {string} */ path, /** @type {object} */ body) => (await fetch(`${endpoint}/v3/kv/${path}`, { method: "POST", body: JSON.stringify(body) })).json();
    await post("compaction", { revision: (await post("put", { key: btoa("last") })).header.revision, physical: true });

    await page.getByRole("link", { name: "Members" }).click();
    await press("Verify writes");
    await verdict.getByText("could not be verified: their history has been compacted").waitFor();
    await writeMore();
    await press("Verify writes");
    await verdict.getByText(/^All [1-9].* unverifiable: [1-9]/).waitFor();
  }));

test("reports keep their lines and stay open, and a wipe always asks", () =>
  visit(browser, url, async (page) => {
    const dialog = page.getByRole("dialog");
    const type = async (/** @type {string} */ line) => {
      await page.getByLabel("Command").fill(line);
      await page.keyboard.press("Enter");
    };

    for (const line of ["help", "show", "log m1"]) {
      await type(line);
      assert((await dialog.locator("pre").innerText()).split("\n").length >= 3, line);
      const box = await dialog.boundingBox();
      assert(box && box.y >= 0 && box.y + box.height <= 800, `${line} overflows the window`);
      await dialog.getByRole("button", { name: "Close" }).click();
    }

    await type(" wipe m1");
    await dialog.getByText("Wipe m1?").waitFor();
  }));

test("the list of lessons shows that more follow, until its end", () =>
  visit(browser, url, async (page) => {
    const more = page.getByRole("button", { name: "More lessons" });
    await more.click();
    await page.waitForFunction(() => (document.querySelector(".lessons")?.scrollTop ?? 0) > 0);
    await page.locator(".lessons button").last().focus();
    await more.waitFor({ state: "hidden" });
  }));

test("a lesson, on a narrow dark screen", () =>
  visit(
    browser,
    url,
    async (page) => {
      await page.getByText(/^All \d+ lessons$/).click();
      await page.getByRole("button", { name: "Lost updates and transactions" }).click();
      await page.getByRole("button", { name: "Start lesson" }).click();
      const over = page.getByText("The lesson is over.", { exact: false });
      const go = page.locator('[data-place="next"]');
      for (;;) {
        await over.or(go).first().waitFor({ timeout: STEP_TIMEOUT });
        if (await over.isVisible()) break;
        const said = await page.locator(".said p").count();
        await go.click();
        await page.waitForFunction((said) => document.querySelectorAll(".said p").length > said, said, { timeout: STEP_TIMEOUT });
      }
      const wide = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
      assert(wide <= 0, `the page is ${wide} pixels too wide`);
    },
    { width: 360, height: 740, dark: true },
  ));
