// What the Node.js applications share: their environment and their journal. See matrix/running.py for both.
const { appendFileSync } = require("node:fs");
const { createInterface } = require("node:readline");

const urls = process.env.REDIS_URLS.split(" ");
const setups = process.env.SETUPS.split(" ");

function record(event, fields) {
  appendFileSync(process.env.JOURNAL, `${JSON.stringify({ event, by: process.env.PROGRAM, ...fields })}\n`);
}

// Calls `submit` for each unit on standard input. It returns the outcomes that must follow.
async function serve(submit) {
  record("ready");
  for await (const line of createInterface({ input: process.stdin })) {
    const unit = Number(line);
    try {
      record("accepted", { unit, outcomes: await submit(unit) });
    } catch (error) {
      record("failed", { unit, error: error.message });
    }
  }
}

const logError = (error) => console.error(error.message);

module.exports = { logError, record, serve, setups, urls };
