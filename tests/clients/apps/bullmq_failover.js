// Adds jobs and works them off while the test kills leaders. The nodes act as Sentinels.
// Usage: node bullmq_failover.js JOBS PORT...
//
// It prints "kill" after each of the first two thirds, with jobs in flight, and finally a JSON summary.
// An add is repeated only if it was not acknowledged, so a job that the cluster loses is never completed.

const { once } = require("node:events");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const PRODUCERS = 20;
const [total, ...ports] = process.argv.slice(2).map(Number);
const connection = {
  name: "mymaster",
  sentinels: ports.map((port) => ({ host: "127.0.0.1", port })),
  retryStrategy: () => 50,
};

const logError = (error) => console.error(error.message);
const processed = new Set();
const completed = new Set();
let rerunAfterCompletion = 0;

async function square(job) {
  if (completed.has(job.id)) rerunAfterCompletion += 1;
  processed.add(job.id);
  return job.data.number ** 2;
}

async function untilAcknowledged(request) {
  for (;;) {
    try {
      return await request();
    } catch (error) {
      logError(error);
      await sleep(50);
    }
  }
}

async function addJobs(queue, first, end) {
  let next = first;
  const produce = async () => {
    while (next < end) {
      const number = next++;
      await untilAcknowledged(() => queue.add("square", { number }, { jobId: `job-${number}` }));
    }
  };
  await Promise.all(Array.from({ length: PRODUCERS }, produce));
}

async function main() {
  const queue = new Queue("jobs", { connection }).on("error", logError);
  const recovery = { lockDuration: 3000, stalledInterval: 500, maxStalledCount: 100, runRetryDelay: 50, drainDelay: 1 };
  const worker = new Worker("jobs", square, { connection, concurrency: 20, ...recovery });
  worker.on("error", logError).on("completed", (job) => completed.add(job.id));

  const third = Math.floor(total / 3);
  await addJobs(queue, 0, third);
  for (const [first, end] of [[third, 2 * third], [2 * third, total]]) {
    // The test answers once the killed node has rejoined, so that the next kill leaves a majority.
    const rejoined = once(process.stdin, "data");
    console.log("kill");
    await Promise.all([addJobs(queue, first, end), rejoined]);
  }
  while (await untilAcknowledged(() => queue.getJobCountByTypes("waiting", "active", "delayed"))) {
    await sleep(100);
  }
  await worker.close();
  await queue.close();
  process.stdin.destroy();
  console.log(JSON.stringify({ processed: processed.size, rerunAfterCompletion }));
}

main();
