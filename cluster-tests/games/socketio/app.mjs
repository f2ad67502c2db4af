// The server of `balancers.mjs`, as a deployment would write it. It also serves an empty page for the browser.
import { createServer } from "node:http";
import { attach, createAdapter, roomSize } from "quorate/socket.io";
import { Server } from "socket.io";

const http = createServer((_request, response) =>
  response.end("<!doctype html><script src=/socket.io/socket.io.js></script>"),
);
const io = new Server(http, { connectionStateRecovery: {}, adapter: createAdapter() });
attach(io);

io.on("connection", (socket) => {
  if (!socket.recovered) socket.join("game");
  socket.on("pid", (answer) => answer(process.pid));
  socket.on("say", (number, answer) => answer(io.to("game").emit("player", number)));
});

await roomSize(io).catch(() => {});
http.listen(Number(process.env.PORT), "127.0.0.1", () => {
  console.log("listens");
  process.send?.("ready");
});
process.on("SIGINT", () => {
  io.close(() => process.exit());
  // A balancer keeps its connections open.
  io.of("/")
    .adapter.close()
    .then(() => setInterval(() => http.closeAllConnections(), 100));
});
