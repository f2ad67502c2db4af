// The processes of one machine under PM2, all on port 2567. ../haproxy.cfg spreads players over the machines.
//   QUORATE_URL=quorate://... pm2 start ecosystem.config.cjs      (on every machine, with the same URL)
//   node pm2-deploy.mjs game                                      (a deploy, on one machine after the other)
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
      // Time to move the rooms and to leave the cluster.
      kill_timeout: 30_000,
    },
  ],
};
