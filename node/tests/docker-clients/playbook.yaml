# For a lab with the manager n1 and the worker n2.
- name: Manage a cluster with community.docker
  hosts: localhost
  connection: local
  gather_facts: false
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
  tasks:
    - name: Network
      community.docker.docker_network:
        name: backend
        driver: overlay
        attachable: true
        labels: {tier: backend}
        ipam_config:
          - subnet: 10.42.0.0/24

    - name: Secret
      community.docker.docker_secret:
        name: password
        data: example
        labels: {tier: backend}

    - name: Config with a template
      community.docker.docker_config:
        name: greeting
        data: !unsafe "hello from {{ .Service.Name }}"
        template_driver: golang

    - name: Volume
      community.docker.docker_volume:
        name: data
        labels: {tier: backend}

    - name: Node labels
      community.docker.docker_node:
        hostname: n1
        labels: {disk: ssd, rack: a}

    - name: Service with only a name and an image
      community.docker.docker_swarm_service:
        name: minimal
        image: busybox:latest

    - name: Service with many options
      community.docker.docker_swarm_service:
        name: web
        image: busybox:latest
        mode: replicated
        replicas: 3
        command: httpd
        args: [-f, -p, "8000", -h, /www]
        env: {COLOR: blue, EMPTY: ""}
        user: "1000"
        groups: ["2000"]
        working_dir: /tmp
        hostname: web
        init: true
        read_only: true
        stop_signal: SIGTERM
        stop_grace_period: 2s
        labels: {tier: frontend}
        container_labels: {role: web}
        cap_add: [NET_ADMIN, CAP_CHOWN]
        cap_drop: [ALL]
        sysctls: {net.core.somaxconn: "1024"}
        hosts: {db.test: 10.42.0.200}
        dns: [127.0.0.1]
        dns_search: [example.test]
        dns_options: ["ndots:2"]
        placement:
          constraints: [node.role == manager, node.labels.disk != hdd]
          preferences:
            - spread: node.labels.rack
          replicas_max_per_node: 3
        mounts:
          - {type: bind, source: "{{ playbook_dir }}", target: /host, readonly: true, propagation: slave}
          - {type: volume, source: data, target: /data, no_copy: true}
          - type: volume
            source: scratch
            target: /scratch
            labels: {tier: frontend}
            driver_config:
              name: local
              options: {type: tmpfs, device: tmpfs, o: size=1m}
          - {type: tmpfs, source: "", target: /tmp, tmpfs_size: 1M, tmpfs_mode: 1023}
        networks:
          - name: backend
            aliases: [www, site]
        endpoint_mode: vip
        publish:
          - {published_port: 8080, target_port: 8000, mode: ingress}
          - {published_port: 8053, target_port: 53, protocol: udp}
        healthcheck:
          test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:8000/"]
          interval: 1s
          timeout: 5s
          retries: 5
          start_period: 1s
        limits: {cpus: 0.5, memory: 64M}
        reservations: {cpus: 0.05, memory: 8M}
        restart_config: {condition: on-failure, delay: 1s, max_attempts: 3, window: 1m}
        update_config:
          {parallelism: 2, delay: 1s, failure_action: rollback, monitor: 2s, max_failure_ratio: 0.2, order: stop-first}
        rollback_config:
          {parallelism: 1, delay: 1s, failure_action: pause, monitor: 2s, max_failure_ratio: 0.1, order: start-first}
        logging:
          driver: json-file
          options: {max-size: 1m, max-file: "2"}
        secrets:
          - {secret_name: password, filename: db-password, uid: "1000", gid: "1000", mode: 256}
        configs:
          - {config_name: greeting, filename: /www/index.html}

    - name: Global service
      community.docker.docker_swarm_service:
        name: agent
        image: busybox:latest
        mode: global
        networks: []
        cap_add: [ALL]
        cap_drop: [NET_RAW]
        publish:
          - {published_port: 9100, target_port: 9100, mode: host}

    - name: Service without replicas
      community.docker.docker_swarm_service:
        name: idle
        image: busybox:latest
        replicas: 0
        networks: [backend]
        endpoint_mode: dnsrr

    # The module has no mode for global jobs.
    - name: Replicated job
      community.docker.docker_swarm_service:
        name: migrate
        image: busybox:latest
        mode: replicated-job
        replicas: 2
        command: "true"
        restart_config: {condition: on-failure}

    - name: The services have these modes and tasks
      ansible.builtin.command:
        argv: [rswarm, service, ls, --format, !unsafe "{{.Name}} {{.Mode}} {{.Replicas}}"]
      register: services
      changed_when: false
      retries: 30
      delay: 1
      until: services.stdout_lines | sort == expected
      vars:
        expected:
          - agent global 2/2
          - idle replicated 0/0
          - migrate replicated-job 0/0 (2/2 completed)
          - minimal replicated 1/1
          - web replicated 3/3 (max 3 per node)

    - name: The published port serves the expanded template
      ansible.builtin.uri:
        url: http://127.0.0.1:8080/
        return_content: true
      register: page
      retries: 10
      delay: 1
      until: page.content == "hello from web"
