// Calls every JSON command of node-redis and checks the replies. The argument is [port, isCluster, protocol].
const { deepStrictEqual: same, ok, rejects } = require("node:assert");
const { createClient, createCluster } = require("redis");

const USER = { name: "Ada", admin: false, visits: 1, pets: ["cat"], home: { name: "London", visits: 0.5 } };

async function documents(json, key) {
  const [other, missing] = [`${key}other`, `${key}missing`];
  same(await json.set(key, "$", USER, { condition: "NX" }), "OK");
  same(await json.set(key, "$.name", "Bob", { condition: "NX" }), null);
  same(JSON.stringify(await json.get(key)), JSON.stringify(USER));
  same(await json.get(key, { path: ["$..name", "$.age"] }), { "$..name": ["Ada", "London"], "$.age": [] });
  same(await json.get(missing), null);
  const writes = [
    { key, path: "$.age", value: 36 },
    { key: other, path: "$", value: { age: 7, toy: "ball" } },
  ];
  same(await json.mSet(writes), "OK");
  same(await json.mGet([key, missing, other], "$.age"), [[36], null, [7]]);
  same(await json.merge(other, "$", { toy: null, school: { year: 2 } }), "OK");
  same(await json.objKeys(other, { path: "$" }), [["age", "school"]]);
  same(await json.objLen(other), 2);
  same(await json.type(key, { path: "$..visits" }), ["integer", "number"]);
  same(await json.type(missing), null);
  ok((await json.debugMemory(key)) > 0);
  same(await json.clear(other, { path: "$.*" }), 2);
  same(await json.forget(other, { path: "$.age" }), 1);
  same(await json.get(other), { school: {} });
  same(await json.del(other), 1);
  await rejects(json.set(other, "$.age", 1), /new objects must be created at the root/);
}

async function edits(json, key) {
  same(await json.numIncrBy(key, "$..visits", 2), [3, 2.5]);
  same(await json.numMultBy(key, "$..visits", 3), [9, 7.5]);
  same(await json.strAppend(key, "!", { path: "$..name" }), [4, 7]);
  same(await json.strLen(key, { path: "$.pets" }), [null]);
  same(await json.toggle(key, "$.admin"), [1]);
  same(await json.arrAppend(key, "$.pets", "dog", { fish: 2 }), [3]);
  same(await json.arrInsert(key, "$.pets", 1, "owl"), [4]);
  same(await json.arrIndex(key, "$.pets", "dog", { range: { start: 1, stop: 3 } }), [2]);
  same(await json.arrPop(key, { path: "$.pets" }), [{ fish: 2 }]);
  same(await json.arrTrim(key, "$.pets", 1, -1), [2]);
  same(await json.arrLen(key, { path: ".pets" }), 2);
}

async function main([port, isCluster, RESP]) {
  const socket = { host: "127.0.0.1", port };
  const client = isCluster ? createCluster({ rootNodes: [{ socket }], RESP }) : createClient({ socket, RESP });
  await client.connect();
  const key = `{user:${RESP}}`;
  await documents(client.json, key);
  await edits(client.json, key);
  const batch = () => client.multi().json.arrPop(key, { path: "$.pets" }).json.numIncrBy(key, "$.age", 1);
  same(await batch().exec(), [["dog"], [37]]);
  same(await batch().execAsPipeline(), [["owl"], [38]]);
  const home = { name: "London!", visits: 7.5 };
  same(await client.json.get(key), { name: "Ada!", admin: true, visits: 9, pets: [], home, age: 38 });
  await client.close();
  console.log("passed");
}

main(JSON.parse(process.argv[2]));
