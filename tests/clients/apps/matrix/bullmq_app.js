// BullMQ: an even unit is a job, and an odd one a delayed job. Usage: node bullmq_app.js worker|producer
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const { logError, record, serve, setups, urls } = require("./journal");

const options = { connection: { url: urls[0] } };
if (setups.includes("tag")) {
  options.prefix = "{jobs}";
}

async function run(job) {
  record("seen", { unit: job.data.unit, outcome: "job" });
  // This leaves the next job to the other worker. One outside the home needs several round trips to take it.
  await sleep(job.data.unit % 64 === 0 ? 750 : 20);
}

if (process.argv[2] === "worker") {
  // With the defaults, a job whose worker never got it is run again only after a minute.
  const recovery = { lockDuration: 15000, stalledInterval: 2000 };
  const worker = new Worker("mail", run, { ...options, ...recovery }).on("error", logError);
  worker.waitUntilReady().then(() => record("ready"));
} else {
  const queue = new Queue("mail", options).on("error", logError);
  serve(async (unit) => {
    await queue.add("job", { unit }, { delay: (unit % 2) * 100 });
    return ["job"];
  });
}
