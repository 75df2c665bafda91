terraform {
  required_providers {
    # `.ci/jobs/docker-clients` links the Docker provider to this address.
    docker = { source = "localhost/local/docker" }
  }
}

variable "replicas" {
  type = number
}

# The provider adds the image's digest and platforms to a service before sending it, and then sees them as changes.
# So the services refer to the digest, and the one with a `placement` block states its platform.
variable "image" {
  type = string
}

variable "architecture" {
  type = string
}

resource "docker_network" "backend" {
  name       = "backend"
  driver     = "overlay"
  attachable = true
  labels {
    label = "tier"
    value = "backend"
  }
}

resource "docker_secret" "password" {
  name = "password"
  data = base64encode("example")
}

resource "docker_config" "greeting" {
  name = "greeting"
  data = base64encode("hello")
}

resource "docker_volume" "data" {
  name = "data"
  labels {
    label = "tier"
    value = "backend"
  }
}

resource "docker_service" "minimal" {
  name = "minimal"
  task_spec {
    container_spec {
      image = var.image
    }
  }
}

resource "docker_service" "web" {
  name = "web"
  labels {
    label = "tier"
    value = "frontend"
  }
  mode {
    replicated {
      replicas = var.replicas
    }
  }

  task_spec {
    container_spec {
      image             = var.image
      command           = ["sh", "-c"]
      args              = ["trap 'exit 0' TERM; httpd -f -p 8000 -h /www & wait"]
      env               = { COLOR = "blue" }
      hostname          = "web"
      dir               = "/tmp"
      user              = "1000"
      groups            = ["2000"]
      read_only         = true
      stop_signal       = "SIGTERM"
      stop_grace_period = "10s" # `destroy` waits this long for the containers to be removed.
      cap_add           = ["NET_ADMIN"]
      cap_drop          = ["ALL"]
      sysctl            = { "net.core.somaxconn" = "1024" }
      labels {
        label = "role"
        value = "web"
      }
      mounts {
        type      = "bind"
        source    = abspath(path.module)
        target    = "/host"
        read_only = true
        bind_options {
          propagation = "rprivate"
        }
      }
      mounts {
        type   = "volume"
        source = docker_volume.data.name
        target = "/data"
        volume_options {
          no_copy     = true
          driver_name = "local"
        }
      }
      mounts {
        type   = "tmpfs"
        target = "/tmp"
        tmpfs_options {
          size_bytes = 1048576
          mode       = 511
        }
      }
      healthcheck {
        test         = ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:8000/"]
        interval     = "1s"
        timeout      = "5s"
        retries      = 5
        start_period = "1s"
      }
      hosts {
        host = "db.test"
        ip   = "10.42.0.200"
      }
      dns_config {
        nameservers = ["127.0.0.1"]
        search      = ["example.test"]
        options     = ["ndots:2"]
      }
      secrets {
        secret_id   = docker_secret.password.id
        secret_name = docker_secret.password.name
        file_name   = "db-password"
        file_uid    = "1000"
        file_mode   = 256
      }
      configs {
        config_id   = docker_config.greeting.id
        config_name = docker_config.greeting.name
        file_name   = "/www/index.html"
      }
    }
    resources {
      limits {
        nano_cpus    = 500000000
        memory_bytes = 67108864
      }
      reservation {
        nano_cpus    = 50000000
        memory_bytes = 8388608
      }
    }
    restart_policy {
      condition    = "on-failure"
      delay        = "1s"
      max_attempts = 3
      window       = "10s"
    }
    placement {
      constraints  = ["node.role == manager"]
      max_replicas = 3
      platforms {
        architecture = var.architecture
        os           = "linux"
      }
    }
    networks_advanced {
      id      = docker_network.backend.id
      aliases = ["www"]
    }
    log_driver {
      name    = "json-file"
      options = { max-size = "1m", max-file = "2" }
    }
  }

  update_config {
    parallelism       = 2
    delay             = "1s"
    failure_action    = "pause"
    monitor           = "2s"
    max_failure_ratio = "0.2"
    order             = "stop-first"
  }
  rollback_config {
    parallelism       = 1
    delay             = "1s"
    failure_action    = "pause"
    monitor           = "2s"
    max_failure_ratio = "0.1"
    order             = "start-first"
  }
  endpoint_spec {
    mode = "vip"
    ports {
      name           = "http"
      target_port    = 8000
      published_port = 8080
    }
  }

  # Makes `apply` wait for the tasks.
  converge_config {
    delay   = "1s"
    timeout = "1m"
  }
}
