# Runs a game whose pods are the cluster, with an autoscaler. A bucket keeps the state. It needs Kubernetes 1.30.
#
#   sh deploy/secrets.sh && kubectl create secret generic game --from-file=deploy/secrets
#   kubectl create secret generic game-store --from-literal=QUORATE_STORE=s3://BUCKET/my-game \
#     --from-literal=AWS_REGION=... --from-literal=AWS_ACCESS_KEY_ID=... --from-literal=AWS_SECRET_ACCESS_KEY=...
#   kubectl apply -f deploy/kubernetes/game.yaml
#
# Set `image` to that of your game, or of deploy/game/Containerfile, and set a new one for each release. Players use the
# address of `kubectl get service game`. docs/fleet/self-hosting.md says which settings to keep. A Service balances TCP
# connections, so turn HTTP keep-alive off in the game, as deploy/game/game.mjs does.
#
# A Node.js game passes MACHINE as the option `host`, and a Rust game as `node.host` in its `Config`. A Rust game has no
# /__healthcheck, so use `tcpSocket` for its startup and liveness probes.
#
# For Prometheus, set the option `http: "0.0.0.0:7380"`, scrape /metrics on that port of every pod, and load
# deploy/alerts.yml. Without a password, the port takes only a pod's IP address as its host name, and shows the addresses
# of all nodes to whoever reaches it. So keep it out of the public Service.
#
# On EKS, a service account's role can replace the bucket's keys. An image of your own needs root certificates, and must
# set QUORATE_RENDEZVOUS=/data/quorate. Without the store, a replacement of all pods at once loses every key.
#
# The strategy `Recreate` stops all old pods before it starts new ones. If you use it, keep the headless Service, and
# first check that `quorate doctor` says that the stored copy is complete. Players then wait for the new pods, and
# standard Colyseus clients give up after about a minute. No old process is left to keep a room that does not fit the
# new code, so such a room ends.
#
# `cluster-tests/run compat deploy` runs these settings against an imitation. They have not run on a real cluster.
apiVersion: v1
kind: Service
metadata:
  name: game
spec:
  # Any pod accepts any player. For TLS, make this a ClusterIP behind your Ingress or Gateway.
  type: LoadBalancer
  selector: { app: game }
  ports:
    - { name: game, port: 80, targetPort: game }
---
apiVersion: v1
kind: Service
metadata:
  name: game-nodes
spec:
  # The host of the URL. It lists pods before they are ready, because a pod gets ready only after it has found the others.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: game }
  ports:
    - { name: cluster, port: 7370, protocol: UDP }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: game
spec:
  # With the spread over machines below, this keeps the majority of the voters when a machine goes away.
  maxUnavailable: 1
  selector:
    matchLabels: { app: game }
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: game
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: Deployment, name: game }
  # Three pods survive the loss of one without waiting for the store's lease.
  minReplicas: 3
  maxReplicas: 30
  metrics:
    - { type: Resource, resource: { name: cpu, target: { type: Utilization, averageUtilization: 60 } } }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: game
spec:
  # A release that crashes within this time replaces no pod.
  minReadySeconds: 10
  strategy: { rollingUpdate: { maxSurge: 25%, maxUnavailable: 0 } }
  selector:
    matchLabels: { app: game }
  template:
    metadata:
      labels: { app: game }
    spec:
      # The 5 s of preStop, and 30 s to move the rooms and to leave the cluster.
      terminationGracePeriodSeconds: 35
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        # By default, each mount of a persistent volume lets the group write to all its folders, which quorate refuses.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - { maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: { matchLabels: { app: game } } }
      containers:
        - name: game
          image: my-game
          env:
            # As the option `host`, it spreads the copies of the data over real machines.
            - { name: MACHINE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            - { name: SECRET, valueFrom: { secretKeyRef: { name: game, key: cluster } } }
            # The headless Service drops only pods that have ended. Remove trust_dns if you delete pods by force.
            - { name: QUORATE_URL, value: "quorate://$(SECRET)@game-nodes?trust_dns=deploys" }
            # A match that cannot move plays on for most of this time.
            - { name: QUORATE_GRACE_SECONDS, value: "30" }
          envFrom:
            # QUORATE_STORE, and the bucket's region and keys.
            - secretRef: { name: game-store }
          ports:
            - { name: game, containerPort: 2567 }
            - { name: cluster, containerPort: 7370, protocol: UDP }
          readinessProbe: { httpGet: { path: /__ready, port: game }, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 3 }
          # These two ignore the cluster: pods that wait for a majority hold the state, and must not be restarted.
          startupProbe: { httpGet: { path: /__healthcheck, port: game }, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 150 }
          livenessProbe: { httpGet: { path: /__healthcheck, port: game }, periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 4 }
          # The game closes its port at SIGTERM. By then, the Service must have stopped sending players to it.
          lifecycle: { preStop: { sleep: { seconds: 5 } } }
          resources:
            requests: { cpu: 500m, memory: 256Mi }
            limits: { memory: 1Gi }
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          volumeMounts:
            - { name: journals, mountPath: /data }
            - { name: tmp, mountPath: /tmp }
      volumes:
        # A container that restarts finds the lock and the journal of the one before.
        - { name: journals, emptyDir: {} }
        - { name: tmp, emptyDir: {} }
