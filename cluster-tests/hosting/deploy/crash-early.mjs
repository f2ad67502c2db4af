// A release that joins the fleet, and dies without a word before it listens.
import { Node } from "quorate";

await Node.start({ host: process.env.MACHINE });
setTimeout(() => process.kill(process.pid, "SIGKILL"), 3000);
