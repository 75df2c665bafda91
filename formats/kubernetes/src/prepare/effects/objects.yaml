# Scenarios for the test beside this file. Together they have each struct that an applied field can hold.

## A container
apiVersion: v1
kind: Pod
metadata: {name: a, labels: {app: a}}
spec:
  subdomain: all
  os: {name: linux}
  dnsConfig: {nameservers: [192.0.2.1], searches: [example.org], options: [{name: ndots, value: "2"}]}
  hostAliases: [{ip: 192.0.2.2, hostnames: [db]}]
  imagePullSecrets: [{name: login}]
  securityContext:
    fsGroup: 7
    sysctls: [{name: net.core.somaxconn, value: "9"}]
    seccompProfile: {type: Unconfined}
    appArmorProfile: {type: Localhost, localhostProfile: a}
  initContainers: [{name: init, image: a, securityContext: {seLinuxOptions: {type: spc_t}}}]
  containers:
    - name: a
      image: a
      ports: [{name: http, containerPort: 80, hostPort: 8080, hostIP: 192.0.2.3}]
      resources: {limits: {cpu: 2, memory: 1Gi}, requests: {cpu: 1}}
      securityContext:
        capabilities: {add: [NET_ADMIN], drop: [CHOWN]}
        seccompProfile: {type: RuntimeDefault}
        appArmorProfile: {type: Unconfined}
      envFrom: [{prefix: A, configMapRef: {name: conf}}, {secretRef: {name: key}}]
      env:
        - {name: A, value: a}
        - {name: B, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: C, valueFrom: {resourceFieldRef: {resource: limits.cpu, divisor: 1m}}}
        - {name: D, valueFrom: {configMapKeyRef: {name: conf, key: a}}}
        - {name: E, valueFrom: {secretKeyRef: {name: key, key: a}}}
      livenessProbe: {exec: {command: [check]}}
      readinessProbe: {httpGet: {port: http, httpHeaders: [{name: Host, value: a}]}}
      startupProbe: {tcpSocket: {port: 80}}
      lifecycle: {postStart: {exec: {command: [greet]}}, preStop: {sleep: {seconds: 1}}}
    - name: b
      image: a
      livenessProbe: {grpc: {port: 81}}
      lifecycle: {postStart: {httpGet: {port: 81}}, preStop: {tcpSocket: {port: 81}}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: conf}, data: {a: a}, binaryData: {b: YQ==}}
---
{apiVersion: v1, kind: Secret, metadata: {name: key}, data: {a: YQ==}}
---
apiVersion: v1
kind: Secret
metadata: {name: login}
stringData: {.dockerconfigjson: '{"auths": {"registry.example.org": {"auth": "YTph"}}}'}

## Sources that do not exist
apiVersion: v1
kind: Pod
metadata: {name: a}
spec:
  containers:
    - name: a
      image: a
      envFrom: [{configMapRef: {name: a, optional: true}}, {secretRef: {name: a, optional: true}}]
      env:
        - {name: A, valueFrom: {configMapKeyRef: {name: a, key: a, optional: true}}}
        - {name: B, valueFrom: {secretKeyRef: {name: a, key: a, optional: true}}}
      volumeMounts: [{name: a, mountPath: /a}, {name: b, mountPath: /b}, {name: c, mountPath: /c}]
  volumes:
    - {name: a, configMap: {name: a, optional: true}}
    - {name: b, secret: {secretName: a, optional: true}}
    - {name: c, projected: {sources: [{configMap: {name: a, optional: true}}, {secret: {name: a, optional: true}}]}}

## Files
apiVersion: v1
kind: Pod
metadata: {name: a}
spec:
  containers:
    - name: a
      image: a
      resources: {limits: {cpu: 2}}
      volumeMounts:
        - {name: a, mountPath: /a}
        - {name: b, mountPath: /b}
        - {name: c, mountPath: /c}
        - {name: d, mountPath: /d}
  volumes:
    - {name: a, configMap: {name: conf, items: [{key: a, path: b}]}}
    - {name: b, secret: {secretName: key, items: [{key: a, path: b}]}}
    - name: c
      downwardAPI:
        items:
          - {path: a, fieldRef: {fieldPath: metadata.name}}
          - {path: b, resourceFieldRef: {containerName: a, resource: limits.cpu}}
    - name: d
      projected:
        sources:
          - configMap: {name: conf, items: [{key: a, path: b}]}
          - secret: {name: key, items: [{key: a, path: c}]}
          - downwardAPI: {items: [{path: d, fieldRef: {fieldPath: metadata.name}}]}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: conf}, data: {a: a}}
---
{apiVersion: v1, kind: Secret, metadata: {name: key}, data: {a: YQ==}}

## Storage
apiVersion: v1
kind: Pod
metadata: {name: a}
spec:
  containers:
    - name: a
      image: a
      volumeMounts:
        - {name: a, mountPath: /a}
        - {name: b, mountPath: /b, readOnly: true}
        - {name: c, mountPath: /c}
        - {name: d, mountPath: /d}
        - {name: e, mountPath: /e}
        - {name: f, mountPath: /f}
        - {name: g, mountPath: /g}
  volumes:
    - {name: a, emptyDir: {medium: Memory}}
    - {name: b, hostPath: {path: /srv/b}}
    - {name: c, nfs: {server: nas, path: /c}}
    - name: d
      ephemeral:
        volumeClaimTemplate:
          metadata: {labels: {app: a}}
          spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
    - {name: e, persistentVolumeClaim: {claimName: e}}
    - {name: f, persistentVolumeClaim: {claimName: f}}
    - {name: g, persistentVolumeClaim: {claimName: g}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: e}
spec: {volumeName: e, selector: {matchLabels: {disk: e}}, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: e}
spec:
  claimRef: {namespace: default, name: e}
  capacity: {storage: 1Gi}
  local: {path: /srv/e}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: disk, operator: In, values: [e]}]}]}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: f}
spec: {volumeName: f, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: f}
spec: {claimRef: {namespace: default, name: f}, nfs: {server: nas, path: /f}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: g}
spec: {volumeName: g, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: g}
spec: {claimRef: {namespace: default, name: g}, hostPath: {path: /srv/g}}

## Placement
apiVersion: v1
kind: Pod
metadata: {name: a, labels: {app: a}}
spec:
  priorityClassName: high
  containers: [{name: a, image: a}]
  tolerations: [{key: gpu, value: a}]
  topologySpreadConstraints:
    - {topologyKey: zone, maxSkew: 1, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: a}}}
  affinity:
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms:
          - matchExpressions: [{key: zone, operator: In, values: [a]}]
            matchFields: [{key: metadata.name, operator: NotIn, values: [n1]}]
      preferredDuringSchedulingIgnoredDuringExecution:
        - {weight: 5, preference: {matchExpressions: [{key: node-role.kubernetes.io/control-plane, operator: Exists}]}}
    podAffinity:
      requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, labelSelector: {matchLabels: {app: b}}}]
      preferredDuringSchedulingIgnoredDuringExecution:
        - {weight: 5, podAffinityTerm: {topologyKey: rack, labelSelector: {matchLabels: {app: b}}}}
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - {topologyKey: rack, labelSelector: {matchExpressions: [{key: app, operator: In, values: [a]}]}}
      preferredDuringSchedulingIgnoredDuringExecution:
        - {weight: 5, podAffinityTerm: {topologyKey: zone, labelSelector: {matchExpressions: [{key: app, operator: Exists}]}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: b, labels: {app: b}}, spec: {containers: [{name: a, image: a}]}}
---
{apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: high}, value: 1000}

## The host's network, security labels and service accounts
apiVersion: v1
kind: Pod
metadata: {name: a}
spec:
  hostNetwork: true
  os: {name: windows}
  serviceAccountName: a
  securityContext: {seLinuxOptions: {level: "s0:c1"}}
  containers: [{name: a, image: a}]
---
apiVersion: v1
kind: Pod
metadata: {name: b}
spec: {containers: [{name: a, image: a, securityContext: {seLinuxOptions: {level: "s0:c1"}}}]}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: a}, imagePullSecrets: [{name: login}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: a}
roleRef: {kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: a}, {kind: User, name: a}]

## A Deployment with an autoscaler and a budget
apiVersion: apps/v1
kind: Deployment
metadata: {name: a}
spec:
  replicas: 8
  selector: {matchLabels: {app: a}}
  strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 2}}
  template: {metadata: {labels: {app: a}}, spec: {containers: [{name: a, image: a}]}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: b}
spec:
  selector: {matchLabels: {app: b}}
  strategy: {type: Recreate}
  template: {metadata: {labels: {app: b}}, spec: {containers: [{name: a, image: a}]}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: a}
spec:
  scaleTargetRef: {kind: Deployment, name: a}
  minReplicas: 6
  maxReplicas: 9
  behavior: {scaleDown: {stabilizationWindowSeconds: 5}}
  metrics:
    - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}
    - {type: Pods, pods: {metric: {name: a}, target: {type: AverageValue, averageValue: 1}}}
    - {type: External, external: {metric: {name: a}, target: {type: Value, value: 1}}}
    - {type: Object, object: {describedObject: {kind: Pod, name: a}, metric: {name: a}, target: {type: Value, value: 1}}}
    - {type: ContainerResource, containerResource: {name: cpu, container: a, target: {type: AverageValue, averageValue: 1}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: b}
spec:
  scaleTargetRef: {kind: Deployment, name: b}
  maxReplicas: 9
  metrics: [{type: Resource, resource: {name: cpu, target: {type: AverageValue, averageValue: 500m}}}]
---
{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: a}, spec: {selector: {matchLabels: {app: a}}, minAvailable: 2}}
---
{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: b}, spec: {selector: {matchLabels: {app: b}}, maxUnavailable: 2}}

## Other controllers
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: a}
spec:
  replicas: 3
  selector: {matchLabels: {app: a}}
  ordinals: {start: 1}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 1}}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}
  volumeClaimTemplates: [{metadata: {name: a}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
  template: {metadata: {labels: {app: a}}, spec: {containers: [{name: a, image: a, volumeMounts: [{name: a, mountPath: /a}]}]}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: b}
spec:
  selector: {matchLabels: {app: b}}
  updateStrategy: {rollingUpdate: {maxUnavailable: 2}}
  template: {metadata: {labels: {app: b}}, spec: {containers: [{name: a, image: a}]}}
---
apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: c}
spec: {selector: {matchLabels: {app: c}}, template: {metadata: {labels: {app: c}}, spec: {containers: [{name: a, image: a}]}}}
---
apiVersion: v1
kind: ReplicationController
metadata: {name: d}
spec: {selector: {app: d}, template: {metadata: {labels: {app: d}}, spec: {containers: [{name: a, image: a}]}}}

## Jobs
apiVersion: batch/v1
kind: Job
metadata: {name: a}
spec:
  selector: {matchLabels: {app: a}}
  template: {metadata: {labels: {app: a}}, spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: b}
spec:
  schedule: "@daily"
  jobTemplate:
    metadata: {labels: {app: b}}
    spec: {template: {spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}}

## Services
apiVersion: v1
kind: Pod
metadata: {name: a, labels: {app: a}}
spec: {containers: [{name: a, image: a}]}
---
apiVersion: v1
kind: Service
metadata: {name: a}
spec:
  type: LoadBalancer
  selector: {app: a}
  ports: [{port: 81, nodePort: 30001}]
  sessionAffinity: ClientIP
  sessionAffinityConfig: {clientIP: {timeoutSeconds: 5}}
---
{apiVersion: v1, kind: Service, metadata: {name: b}, spec: {selector: {app: a}, ports: [{port: 82}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: c}, spec: {type: ExternalName, externalName: example.org}}
---
{apiVersion: v1, kind: Service, metadata: {name: d}, spec: {selector: {app: a}, ports: [{port: 83}], sessionAffinityConfig: {clientIP: {}}}}

## Services without a selector
{apiVersion: v1, kind: Service, metadata: {name: a}, spec: {ports: [{name: db, port: 81}, {name: web, port: 80}]}}
---
apiVersion: v1
kind: Endpoints
metadata: {name: a}
subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{name: db, port: 82}, {name: web, port: 80}]}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: a, labels: {kubernetes.io/service-name: a}}
addressType: IPv4
endpoints: [{addresses: [192.0.2.3], conditions: {ready: true}}, {addresses: [192.0.2.4], conditions: {ready: false}}]
ports: [{name: db, port: 82}, {name: web, port: 80}]

## Routes
{apiVersion: v1, kind: Pod, metadata: {name: a, labels: {app: a}}, spec: {containers: [{name: a, image: a}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: a}, spec: {selector: {app: a}, ports: [{name: web, port: 80, appProtocol: grpc}]}}
---
{apiVersion: v1, kind: Secret, metadata: {name: tls}, stringData: {tls.crt: a, tls.key: a}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: a}
spec:
  tls: [{hosts: [a.example.org], secretName: tls}]
  defaultBackend: {service: {name: a, port: {name: web}}}
  rules:
    - host: a.example.org
      http: {paths: [{path: /a, pathType: Prefix, backend: {service: {name: a, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: b}
spec: {ingressClassName: internal}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: a}
spec: {listeners: [{name: a, port: 443, protocol: HTTPS}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: a}
spec:
  parentRefs: [{name: a}]
  hostnames: [b.example.org]
  rules:
    - matches: [{path: {value: /a}}]
      backendRefs: [{name: a, port: 80}, {name: b, port: 80, weight: 0}]
      timeouts: {request: 5s}
      filters:
        - {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: A, value: a}], add: [{name: B, value: b}]}}
        - {type: ResponseHeaderModifier, responseHeaderModifier: {remove: [A]}}
        - {type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}
    - matches: [{headers: [{name: A, value: a}], queryParams: [{name: a, value: a}]}]
      backendRefs: [{name: a, port: 80, filters: [{type: RequestMirror}]}]
      filters: [{type: RequestRedirect, requestRedirect: {hostname: a}, requestMirror: {}, cors: {}, externalAuth: {}, extensionRef: {}}]

## Network policies
{apiVersion: v1, kind: Pod, metadata: {name: a, labels: {app: a}}, spec: {containers: [{name: a, image: a}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: b, labels: {app: b}}, spec: {containers: [{name: a, image: a}]}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: a}
spec:
  podSelector: {matchLabels: {app: a}}
  ingress:
    - from: [{podSelector: {matchLabels: {app: b}}}, {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: b}}}]
      ports: [{port: 80, endPort: 81}]
    - from: [{ipBlock: {cidr: 0.0.0.0/0}}]
      ports: [{port: 82}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: b}
spec: {podSelector: {matchLabels: {app: b}}, egress: [{ports: [{port: 53}]}]}

## A namespace
{apiVersion: v1, kind: Namespace, metadata: {name: default}}
---
{apiVersion: v1, kind: ResourceQuota, metadata: {name: a}, spec: {hard: {pods: 5}}}
---
apiVersion: v1
kind: LimitRange
metadata: {name: a}
spec: {limits: [{type: Container, min: {cpu: 1}, defaultRequest: {cpu: 2}, default: {cpu: 3}, max: {cpu: 4}}]}
---
{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: a}, spec: {holderIdentity: a}}
