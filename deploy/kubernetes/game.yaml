# A game whose processes are the cluster, with an autoscaler. There is no other server.
#   sh deploy/secrets.sh && kubectl create secret generic game --from-file=deploy/secrets && kubectl apply -f deploy/kubernetes/game.yaml
# Set `image` to that of your game, or of deploy/game/Containerfile. docs/deploying.md says how players reach the pods.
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
  # Three pods survive the loss of one. With fewer, add ?lost_majority=continue to the URL.
  minReplicas: 3
  maxReplicas: 30
  metrics:
    - { type: Resource, resource: { name: cpu, target: { type: Utilization, averageUtilization: 60 } } }
  behavior:
    # Pods that outlast their grace period are killed. Several at once could be most of the voters.
    scaleDown:
      policies: [{ type: Pods, value: 1, periodSeconds: 30 }]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: game
spec:
  strategy: { rollingUpdate: { maxSurge: 1, maxUnavailable: 0 } }
  selector:
    matchLabels: { app: game }
  template:
    metadata:
      labels: { app: game }
    spec:
      # As long as players may take to leave their rooms.
      terminationGracePeriodSeconds: 300
      automountServiceAccountToken: false
      securityContext: { runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000, seccompProfile: { type: RuntimeDefault } }
      # A node treats its pod as a machine, and cannot see which pods share a real one.
      topologySpreadConstraints:
        - { maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: { matchLabels: { app: game } } }
      containers:
        - name: game
          image: my-game
          env:
            - { name: SECRET, valueFrom: { secretKeyRef: { name: game, key: cluster } } }
            - { name: QUORATE_URL, value: "quorate://$(SECRET)@game-nodes" }
          ports:
            - { name: game, containerPort: 2567 }
            - { name: cluster, containerPort: 7370, protocol: UDP }
          readinessProbe: { tcpSocket: { port: game }, periodSeconds: 2 }
          resources:
            requests: { cpu: 500m, memory: 256Mi }
            limits: { memory: 1Gi }
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
      volumes:
        # A container that restarts finds the lock and the journal of the one before.
        - { name: tmp, emptyDir: {} }
