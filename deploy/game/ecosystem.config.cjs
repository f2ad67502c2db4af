// The processes of one machine under PM2. On every machine, with the same URL:
//   QUORATE_URL=quorate://... PUBLIC_HOST=THIS_MACHINE pm2 start ecosystem.config.cjs
module.exports = {
  apps: [
    {
      name: "game",
      script: "game.mjs",
      instances: 2,
      exec_mode: "fork",
      // A reload replaces the next process only when this one takes players.
      wait_ready: true,
      listen_timeout: 30_000,
      // Time to close the rooms and to leave the cluster.
      kill_timeout: 30_000,
    },
  ],
};
