// What the console's browser tests share.

import { execFileSync } from "node:child_process";

import { start } from "../../web/browser/browser.js";

/** @typedef {import("playwright-core").Page} Page */
/** @typedef {string | Uint8Array} Bytes */

export const base64 = (/** @type {Bytes} */ bytes) => Buffer.from(bytes).toString("base64");
export const item = (/** @type {Page} */ page, /** @type {string | RegExp} */ name) => page.getByRole("treeitem", { name });
export const go = (/** @type {Page} */ page, /** @type {string} */ hash) => page.evaluate((hash) => void (location.hash = hash), hash);

/** Returns the URL fragment of a key. @param {Bytes} key */
export const place = (key) => `#keys/${encodeURIComponent(typeof key === "string" ? `t${key}` : `b${base64(key)}`)}`;

/** Returns the last etcdctl command on the page. @param {Page} page */
export const shownCommand = async (page) => (await page.locator(".command code").last().textContent()) ?? "";

/** Runs a command in bash and returns its output. @param {string} command */
export const inShell = (command) => execFileSync("bash", ["--norc", "-c", command], { env: { PATH: `${process.env["RETCD_PROGRAMS"]}:${process.env["PATH"]}` } });

/**
 * @param {string} endpoint
 * @param {...string} flags
 */
export const startConsole = (endpoint, ...flags) => start("etcdctl", [`--endpoints=${endpoint}`, "console", "--listen=127.0.0.1:0", ...flags], /^http/);

/**
 * @param {Page} page
 * @param {string} name
 * @param {string} password
 */
export async function login(page, name, password) {
  await page.getByLabel("Name").fill(name);
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Log in" }).click();
  await page.getByRole("link", { name, exact: true }).waitFor();
}
