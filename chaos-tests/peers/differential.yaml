# Each object is created in both clusters, and then gets each patch as a dry run. Many patches are invalid on purpose.
object: {apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {a: "1", b: ""}, binaryData: {c: /w==}}
merge: [{data: {a: null, d: x}}, {data: {a/b: x}}, {data: {a: 1}}, {binaryData: {c: "!"}}, {metadata: {labels: {a: a b}}}]
---
object: {apiVersion: v1, kind: ConfigMap, metadata: {name: frozen}, immutable: true, data: {a: "1"}}
merge: [{data: {a: "2"}}, {immutable: false}, {metadata: {labels: {a: b}}}]
---
object: {apiVersion: v1, kind: Secret, metadata: {name: key}, stringData: {a: b}}
merge: [{type: other}, {stringData: {c: d}}]
---
object:
  apiVersion: apps/v1
  kind: Deployment
  metadata: {name: web, labels: {app: web}}
  spec:
    selector: {matchLabels: {app: web}}
    template:
      metadata: {labels: {app: web}}
      spec:
        containers:
        - name: web
          image: idle:1
          args: [a, b]
          ports: [{containerPort: 80, name: http}]
          env: [{name: A, value: "1"}, {name: B, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
          resources: {requests: {cpu: 0.1, memory: 0.125Gi}, limits: {memory: 1024Mi}}
          readinessProbe: {httpGet: {port: http}}
          volumeMounts: [{name: settings, mountPath: /etc/web}]
        volumes: [{name: settings, configMap: {name: settings}}, {name: scratch}]
strategic:
- {spec: {template: {spec: {containers: [{name: web, args: [c], env: [{name: C, value: "3"}]}]}}}}
- {spec: {template: {spec: {containers: [{name: web, env: [{name: A, $patch: delete}], readinessProbe: null}]}}}}
- {spec: {template: {spec: {containers: [{name: web, $setElementOrder/env: [{name: B}, {name: A}]}]}}}}
- {spec: {template: {spec: {containers: [{name: proxy, image: "idle:1"}]}}}}
- {spec: {template: {spec: {containers: [{name: only, image: "idle:1"}, {$patch: replace}]}}}}
- {spec: {template: {spec: {containers: [{name: web, ports: [{containerPort: 53, protocol: UDP}]}]}}}}
- {spec: {template: {spec: {containers: [{name: web, livenessProbe: {grpc: {port: 9}}}]}}}}
- {spec: {template: {spec: {containers: [{image: "idle:1"}]}}}}
- {spec: {template: {spec: {containers: [{name: Web, image: "idle:1"}]}}}}
- {spec: {template: {spec: {containers: [{name: web, imagePullPolicyy: Never}]}}}}
- {spec: {template: {spec: {containers: [{name: web, env: [{name: B, value: x}]}]}}}}
- {spec: {template: {spec: {containers: [{name: web, readinessProbe: {tcpSocket: {port: 80}}}]}}}}
- {spec: {template: {spec: {containers: [{name: web, resources: {requests: {memory: 2Gi}}}]}}}}
- {spec: {template: {spec: {containers: [{name: web, resources: {limits: {memory: 1GB}}}]}}}}
- {spec: {template: {spec: {volumes: [{name: settings, $patch: delete}]}}}}
- {spec: {strategy: {type: Recreate, $retainKeys: [type]}}}
- {spec: {strategy: {type: Recreate}}}
- {spec: {strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 0}}}}
merge:
- {spec: {replicas: 3}}
- {spec: {replicas: -1}}
- {spec: {template: {spec: {containers: [{name: only, image: "idle:1"}]}}}}
- {spec: {template: {spec: {containers: []}}}}
- {spec: {template: {spec: {restartPolicy: Never}}}}
- {spec: {template: {metadata: {labels: {app: other}}}}}
- {spec: {selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}}}}
- {metadata: {name: other}}
json:
- [{op: add, path: /spec/template/spec/containers/0/args/-, value: c}]
- [{op: move, from: /metadata/labels/app, path: /metadata/labels/a~1b}]
- [{op: test, path: /spec/replicas, value: 7}]
- [{op: remove, path: /spec/template/spec/containers/3}]
---
object: {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{name: a, port: 80}]}}
strategic:
- {spec: {type: NodePort}}
- {spec: {type: LoadBalancer, ports: [{port: 80, $patch: delete}, {port: 8080, targetPort: http}]}}
- {spec: {ports: [{port: 81}]}}
- {spec: {ports: [{port: 80, nodePort: 30001}]}}
- {spec: {type: Public}}
---
object:
  apiVersion: apps/v1
  kind: StatefulSet
  metadata: {name: db}
  spec:
    serviceName: db
    selector: {matchLabels: {app: db}}
    template:
      metadata: {labels: {app: db}}
      spec: {containers: [{name: db, image: "idle:1", volumeMounts: [{name: data, mountPath: /data}]}]}
    volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
merge: [{spec: {serviceName: other}}, {spec: {updateStrategy: {rollingUpdate: {partition: 2}}}}]
---
object:
  apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: agent}
  spec:
    selector: {matchLabels: {app: agent}}
    template: {metadata: {labels: {app: agent}}, spec: {containers: [{name: agent, image: "idle:1"}]}}
merge: [{spec: {replicas: 2}}]
---
object:
  apiVersion: batch/v1
  kind: Job
  metadata: {name: once}
  spec: {template: {spec: {restartPolicy: Never, containers: [{name: once, image: "idle:1"}]}}}
strategic: [{spec: {template: {spec: {containers: [{name: once, args: [a]}]}}}}]
---
object:
  apiVersion: batch/v1
  kind: CronJob
  metadata: {name: yearly}
  spec:
    schedule: 0 0 1 1 *
    jobTemplate: {spec: {template: {spec: {restartPolicy: OnFailure, containers: [{name: a, image: "idle:1"}]}}}}
merge: [{spec: {schedule: never}}, {spec: {timeZone: Nowhere}}, {spec: {suspend: true}}, {spec: {concurrencyPolicy: Skip}}]
---
object:
  apiVersion: networking.k8s.io/v1
  kind: Ingress
  metadata: {name: web}
  spec: {rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}
json: [[{op: remove, path: /spec/rules/0/http/paths/0/pathType}], [{op: replace, path: /spec/rules/0/host, value: "web:80"}]]
---
object:
  apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: db}
  spec: {podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}], ports: [{port: 5432}]}]}
---
object:
  apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  metadata: {name: web}
  spec: {maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}
merge: [{spec: {minReplicas: 5}}, {spec: {minReplicas: 0}}]
---
object: {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: web}, spec: {maxUnavailable: 1, selector: {matchLabels: {app: web}}}}
merge: [{spec: {minAvailable: 1}}, {spec: {maxUnavailable: half}}]
---
object: {apiVersion: v1, kind: LimitRange, metadata: {name: limits}, spec: {limits: [{type: Container, max: {memory: 2Gi}}]}}
