// Exactly once, in Node: a batch keeps its rows and its token on every attempt.
const events = [1, 2, 3, 4, 5, 6].map((id) => ({ id, name: `event ${id}` }));

async function insert(rows, token) {
  const query = new URLSearchParams({ query: "INSERT INTO events FORMAT JSONEachRow", insert_deduplication_token: token });
  const request = { method: "POST", body: JSON.stringify(rows), signal: AbortSignal.timeout(2000) };
  const response = await fetch(`${process.env.CLICKHOUSE_URL}/?${query}`, request);
  const text = await response.text();
  if (!response.ok) throw new Error(text);
}

for (let start = 0; start < events.length; ) {
  try {
    await insert(events.slice(start, start + 2), `events#${start}`);
    start += 2;
  } catch (error) {
    console.log("retrying after", error.message);
  }
}
