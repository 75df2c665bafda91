apiVersion: v1
kind: Namespace
metadata:
  annotations:
    owner: ops
  name: prod
---
apiVersion: v1
kind: ServiceAccount
metadata:
  annotations:
    owner: ops
  labels:
    app: shop
    cron: "true"
  name: blue-web
  namespace: prod
---
apiVersion: v1
kind: ServiceAccount
metadata:
  annotations:
    owner: ops
  labels:
    app: shop
  name: web-green
  namespace: prod
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  annotations:
    owner: ops
  labels:
    app: shop
    cron: "true"
  name: blue-web
  namespace: prod
subjects:
- kind: ServiceAccount
  name: blue-web
  namespace: prod
- kind: ServiceAccount
  name: default
  namespace: prod
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  annotations:
    owner: ops
  labels:
    app: shop
  name: web-green
  namespace: prod
subjects:
- kind: ServiceAccount
  name: web-green
  namespace: prod
- kind: ServiceAccount
  name: default
  namespace: prod
---
apiVersion: v1
kind: ConfigMap
metadata:
  annotations:
    owner: ops
  labels:
    app: shop
    cron: "true"
  name: blue-empty-6ct58987ht
  namespace: prod
---
apiVersion: v1
data:
  B: "2"
kind: ConfigMap
metadata:
  annotations:
    owner: ops
  labels:
    app: shop
    cron: "true"
    generated: "true"
  name: blue-fixed
  namespace: prod
---
apiVersion: v1
data:
  A: <&>
  MODE: blue
  QUOTED: '"kept"'
  copy: |
    # This comment makes the file long enough to be wrapped as base64.
      QUOTED="kept"
kind: ConfigMap
metadata:
  annotations:
    owner: ops
  labels:
    app: shop
    cron: "true"
    generated: "true"
  name: blue-settings-htcb9tkhgm
  namespace: prod
---
apiVersion: v1
kind: ConfigMap
metadata:
  annotations:
    owner: ops
  labels:
    app: shop
  name: empty-green-6ct58987ht
  namespace: prod
---
apiVersion: v1
data:
  A: "1"
immutable: true
kind: ConfigMap
metadata:
  annotations:
    owner: ops
  labels:
    app: shop
  name: fixed-green
  namespace: prod
---
apiVersion: v1
data:
  A: <&>
  MODE: dev
  QUOTED: '"kept"'
  copy: |
    # This comment makes the file long enough to be wrapped as base64.
      QUOTED="kept"
kind: ConfigMap
metadata:
  annotations:
    owner: ops
  labels:
    app: shop
  name: settings-green-2c45d4tk9c
  namespace: prod
---
apiVersion: v1
data:
  short: eA==
  vars.env: |
    IyBUaGlzIGNvbW1lbnQgbWFrZXMgdGhlIGZpbGUgbG9uZyBlbm91Z2ggdG8gYmUgd3JhcH
    BlZCBhcyBiYXNlNjQuCiAgUVVPVEVEPSJrZXB0Igo=
kind: Secret
metadata:
  annotations:
    owner: ops
  labels:
    app: shop
    cron: "true"
  name: blue-keys-ftkffmmkct
  namespace: prod
type: Opaque
---
apiVersion: v1
data:
  short: eA==
  vars.env: |
    IyBUaGlzIGNvbW1lbnQgbWFrZXMgdGhlIGZpbGUgbG9uZyBlbm91Z2ggdG8gYmUgd3JhcH
    BlZCBhcyBiYXNlNjQuCiAgUVVPVEVEPSJrZXB0Igo=
kind: Secret
metadata:
  annotations:
    owner: ops
  labels:
    app: shop
  name: keys-green-ftkffmmkct
  namespace: prod
type: Opaque
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    owner: ops
  labels:
    app: shop
  name: web-green
  namespace: prod
spec:
  ports:
  - port: 80
  selector:
    app: shop
---
apiVersion: apps/v1
kind: Deployment
metadata:
  annotations:
    owner: ops
  labels:
    app: shop
    cron: "true"
    tier: front
  name: blue-web
  namespace: prod
spec:
  replicas: 3
  selector:
    matchLabels:
      app: shop
  template:
    metadata:
      annotations:
        owner: ops
      labels:
        app: shop
        cron: "true"
    spec:
      containers:
      - env:
        - name: NEW
          value: new
        - name: A
          value: a
        - name: C
          value: c
        envFrom:
        - configMapRef:
            name: blue-settings-htcb9tkhgm
        - secretRef:
            name: external
        image: nginx:2
        name: web
      - image: nginx-exporter
        name: exporter
      initContainers:
      - image: init@sha256:aa
        name: init
      serviceAccountName: blue-web
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            a: b
            app: shop
        topologyKey: zone
      volumes:
      - name: keys
        secret:
          secretName: blue-keys-ftkffmmkct
---
apiVersion: apps/v1
kind: Deployment
metadata:
  annotations:
    a: b
    owner: ops
  labels:
    app: shop
    tier: front
  name: web-green
  namespace: prod
spec:
  paused: true
  selector:
    matchLabels:
      app: shop
  template:
    metadata:
      annotations:
        owner: ops
      labels:
        app: shop
    spec:
      containers:
      - env:
        - name: A
          value: a
        - name: B
          value: b
        - name: C
          value: c
        envFrom:
        - configMapRef:
            name: settings-green-2c45d4tk9c
        - secretRef:
            name: external
        image: nginx:2
        name: web
      - image: nginx-exporter
        name: exporter
      initContainers:
      - image: init@sha256:aa
        name: init
      serviceAccountName: web-green
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            a: b
            app: shop
        topologyKey: zone
      volumes:
      - name: keys
        secret:
          secretName: keys-green-ftkffmmkct
---
apiVersion: batch/v1
kind: CronJob
metadata:
  annotations:
    owner: ops
  labels:
    cron: "true"
  name: blue-report
  namespace: prod
spec:
  jobTemplate:
    metadata:
      annotations:
        owner: ops
      labels:
        cron: "true"
    spec:
      template:
        metadata:
          annotations:
            owner: ops
          labels:
            cron: "true"
        spec:
          volumes:
          - configMap:
              name: blue-settings-htcb9tkhgm
            name: a
