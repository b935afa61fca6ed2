// Hocuspocus with its default settings and no storage, for measure_documents.js: node hocuspocus_server.js PORT
const { Server } = require("@hocuspocus/server");

new Server({ address: "127.0.0.1", port: Number(process.argv[2]), quiet: true }).listen();
