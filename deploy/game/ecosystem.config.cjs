// Runs the game's processes of one machine under PM2, all on port 2567.
//
//   export QUORATE_ONE_MACHINE=true   # on several machines, export the same QUORATE_URL on each instead
//   pm2 start ecosystem.config.cjs && pm2 save
//   pm2 startup                       # prints the command that makes PM2 start at boot
//   node pm2-deploy.mjs game          # for each later release, on one machine after the other
//
// Set `script` to your server's file. The server must call `process.send?.("ready")` once it listens. In cluster mode,
// a player may reach a process that does not run the room, so the server needs quorate's `defineServer` or `attach`. It
// must also turn HTTP keep-alive off, as game.mjs does. A game without `attach`, as on Colyseus 0.15 and 0.16, needs
// fork mode, and for each process a `publicAddress` that players can reach. ../haproxy.cfg spreads players over
// machines.
//
// To change a variable, export it and run this with the running release on disk:
//
//   pm2 reload game --update-env && pm2 save
//
// Without `pm2 save`, a reboot brings the old value back. It stores the variables, secret included, in ~/.pm2.
//
// The state is kept in ~/.local/state/quorate, and survives a reboot. To give a single machine a URL or a store later,
// stop all its processes first. The next ones take the state along:
//
//   pm2 stop game && pm2 restart game --update-env && pm2 save
//
// For maintenance, or in the termination hook of a virtual machine, run `pm2 stop game` and wait until it returns.
// Votes and movable rooms go to the other machines, and other rooms end. Rooms do not move back afterwards. To retire
// the machine, also run `pm2 delete game && pm2 save --force`, so that a reboot does not start the game again.
module.exports = {
  apps: [
    {
      name: "game",
      script: "game.mjs",
      instances: 2,
      // PM2 holds the port, so it stays open through a reload.
      exec_mode: "cluster",
      // Colyseus' template would add NODE_APP_INSTANCE to the port, so that only the first process had it.
      instance_var: "INSTANCE",
      // A reload stops a process when its replacement takes players, or after this time even if it never does.
      // So deploy with pm2-deploy.mjs, which stops at a release that does not start.
      wait_ready: true,
      listen_timeout: 30_000,
      // Time to move the rooms and to leave the cluster. A room that cannot move plays on for 22 s of it.
      // PM2 sends SIGINT, which has the same effect as SIGTERM.
      kill_timeout: 30_000,
    },
  ],
};
