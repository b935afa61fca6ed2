// Uses BullMQ's priorities, delays, retries, flows and events, and prints the results as JSON.
// Usage: node bullmq_features.js PORT

const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");

const options = { connection: { host: "127.0.0.1", port: Number(process.argv[2]) } };
const priorities = [];

const processors = {
  square: (job) => job.data.number ** 2,
  ranked: (job) => priorities.push(job.opts.priority),
  sum: async (job) => Object.values(await job.getChildrenValues()).reduce((a, b) => a + b),
  flaky: (job) => {
    if (job.attemptsMade < 2) throw new Error("not yet");
    return job.attemptsMade;
  },
};

async function main() {
  const queue = new Queue("jobs", options);
  const flows = new FlowProducer(options);
  // With a short blocking timeout, polling would hide a blocked XREAD that is never woken.
  const events = new QueueEvents("jobs", { ...options, lastEventId: "0", blockingTimeout: 600_000 });
  const resultOf = async (job) => (await job).waitUntilFinished(events).catch((error) => error.message);

  const ranked = await queue.addBulk([3, 1, 2].map((priority) => ({ name: "ranked", data: {}, opts: { priority } })));
  const worker = new Worker("jobs", async (job) => processors[job.name](job), options);
  await Promise.all(ranked.map(resultOf));

  const children = [1, 2, 3].map((number) => ({ name: "square", queueName: "jobs", data: { number } }));
  const results = {
    priorities,
    delayed: await resultOf(queue.add("square", { number: 7 }, { delay: 100 })),
    retried: await resultOf(queue.add("flaky", {}, { attempts: 3, backoff: 10 })),
    failed: await resultOf(queue.add("flaky", {})),
    flow: await resultOf((await flows.add({ name: "sum", queueName: "jobs", children })).job),
    counts: await queue.getJobCounts("completed", "failed", "active"),
  };
  await worker.close();
  await queue.obliterate();
  results.left = await queue.getCompletedCount();
  await Promise.all([events, flows, queue].map((client) => client.close()));
  console.log(JSON.stringify(results));
}

main();
