// Starts the Chromium that is on PATH.

import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { chromium } from "playwright-core";

export function launchBrowser() {
  const directories = (process.env.PATH ?? "").split(delimiter);
  const executablePath = directories.map((dir) => join(dir, "chromium")).find(existsSync);
  if (!executablePath) throw new Error("chromium is not on PATH; install Debian's package");
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
}
