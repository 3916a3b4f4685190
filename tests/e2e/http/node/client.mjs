// Usage: node client.mjs TABLE URL URL. Inserts the same rows on both servers and prints what it sees as JSON.
import { ClickHouseLogLevel, createClient } from "@clickhouse/client";

const [table, ...urls] = process.argv.slice(2);
const [plain, compressed] = urls.map((url, n) =>
  createClient({ url, compression: { request: n > 0, response: n > 0 }, log: { level: ClickHouseLogLevel.OFF } }),
);
await plain.insert({ table, values: [[1, "é"], [2, "b"]] });
await compressed.insert({ table, values: [{ k: 1, s: "é" }, { k: 2, s: "b" }], format: "JSONEachRow" });
await compressed.command({ query: `SYSTEM SYNC REPLICA ${table}` });
const result = await compressed.query({
  query: "SELECT s FROM {table:Identifier} WHERE k IN {keys:Array(UInt8)} ORDER BY k",
  query_params: { table, keys: [1, 2] },
});
console.log(JSON.stringify({
  rows: (await result.json()).data,
  pings: [(await plain.ping()).success, (await plain.ping({ select: true })).success],
  error: await plain.query({ query: "SELECT * FROM missing" }).catch((error) => [error.code, error.type]),
}));
await Promise.all([plain.close(), compressed.close()]);
