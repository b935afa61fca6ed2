// Serves the editor's static files under /REGION/. Edits don't pass through here: pages connect to Trefoil.
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { build } from "esbuild";

const COLORS = ["#1f62d0", "#c2410c", "#7c3aed", "#0b7f61"];
const HERE = import.meta.dirname;

/**
 * Bundles the editor and serves it on a loopback port.
 * @param {Map<string, string[]>} regions The WebSocket URLs of each region's nodes.
 * @param {number} port
 */
export async function servePages(regions, port) {
  const bundle = await build({ entryPoints: [`${HERE}/editor.js`], bundle: true, format: "esm", write: false });
  const [html, css] = await Promise.all([readFile(`${HERE}/index.html`), readFile(`${HERE}/editor.css`)]);
  /** @type {Map<string, [type: string, body: string | Uint8Array]>} */
  const files = new Map();
  [...regions].forEach(([name, servers], at) => {
    const region = { name, servers, color: COLORS[at % COLORS.length] };
    files.set(`/${name}/`, ["text/html", html]);
    files.set(`/${name}/editor.css`, ["text/css", css]);
    files.set(`/${name}/editor.js`, ["text/javascript", bundle.outputFiles[0].contents]);
    files.set(`/${name}/region.json`, ["application/json", JSON.stringify(region)]);
  });
  const notFound = `Not found. Try ${[...regions.keys()].map((name) => `/${name}/`).join(" or ")}\n`;
  const server = createServer((request, response) => {
    const file = files.get((request.url ?? "").split("?")[0]);
    const [type, body] = file ?? ["text/plain", notFound];
    response.writeHead(file ? 200 : 404, { "Content-Type": `${type}; charset=utf-8` }).end(body);
  });
  await once(server.listen(port, "127.0.0.1"), "listening");
}
