// The platforms of the files in deploy/, as those files describe them.
import { readFileSync } from "node:fs";
import { loadAll } from "js-yaml";
import { SECRET } from "../platform/processes.mjs";

/** How late DNS and the Service of Kubernetes learn of a change. */
const LAG_SECONDS = 2;
/** How many machines the pods are spread over. */
const WORKERS = 3;

const read = (name) => readFileSync(new URL(`../../../deploy/${name}`, import.meta.url), "utf8");

/** @returns {import("../platform/service.mjs").Platform & { replicas: number }} */
export function kubernetes() {
  const manifest = loadAll(read("kubernetes/game.yaml"));
  const specOf = (kind) => manifest.find((one) => one.kind === kind).spec;
  const { template, strategy, minReadySeconds } = specOf("Deployment");
  const headless = manifest.find(({ spec }) => spec.clusterIP === "None");
  const [{ targetPort }] = manifest.find(({ spec }) => spec.type === "LoadBalancer").spec.ports;
  const { containers, terminationGracePeriodSeconds = 30 } = template.spec;
  const [{ env, ports, lifecycle, startupProbe, readinessProbe, livenessProbe }] = containers;
  const portOf = (port) => ports.find(({ name }) => name === port)?.containerPort ?? port;
  const probeOf = ({ httpGet, ...times }) => ({
    ...{ path: httpGet.path, port: portOf(httpGet.port), periodSeconds: 10, timeoutSeconds: 1, failureThreshold: 3 },
    ...times,
  });
  const variables = ({ number }) => {
    const all = {};
    for (const { name, value, valueFrom } of env) {
      if (valueFrom) all[name] = valueFrom.secretKeyRef ? SECRET : `worker-${number % WORKERS}.example.internal`;
      else all[name] = value.replace(/\$\((\w+)\)/g, (_, other) => all[other]);
    }
    return all;
  };
  return {
    replicas: specOf("HorizontalPodAutoscaler").minReplicas,
    // A pod gets no PORT, so the Service must name the game's own.
    settings: { PORT: undefined },
    variables,
    port: portOf(targetPort),
    startup: probeOf(startupProbe),
    readiness: probeOf(readinessProbe),
    liveness: probeOf(livenessProbe),
    minReadySeconds,
    proxyLagSeconds: LAG_SECONDS,
    name: headless.metadata.name,
    dnsLagSeconds: LAG_SECONDS,
    listsOnlyHealthy: !headless.spec.publishNotReadyAddresses,
    listsUntilRemoved: true,
    rollingUpdate: strategy.rollingUpdate,
    graceSeconds: terminationGracePeriodSeconds,
    preStopSeconds: lifecycle?.preStop.sleep.seconds,
    mustExitCleanly: true,
    backOffSeconds: 10,
  };
}

/** Follows compose-deploy.sh. @returns {import("../platform/service.mjs").Platform & { replicas: number, balancer: object }} */
export function compose() {
  const { game, balancer } = loadAll(read("compose.yaml"))[0].services;
  // The parser leaves a merge key as it is.
  const { aliases } = game["<<"].networks.default;
  const periodSeconds = parseInt(game.healthcheck.interval);
  return {
    replicas: game.deploy.replicas,
    balancer: balancer.environment,
    settings: { ...game.environment, QUORATE_URL: `quorate://${SECRET}@${aliases[0]}?trust_dns=deploys` },
    port: 2567,
    readiness: { command: game.healthcheck.test.slice(1), initialDelaySeconds: periodSeconds, periodSeconds },
    name: "game",
    aliases,
    dnsLagSeconds: 0,
    order: "overlap",
    overlapSeconds: Number(read("compose-deploy.sh").match(/^ *sleep (\d+)/m)[1]),
    stopsInTurn: true,
    graceSeconds: parseInt(game["<<"].stop_grace_period),
    mustExitCleanly: true,
  };
}
