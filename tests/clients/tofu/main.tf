terraform {
  required_providers {
    kubernetes = { source = "registry.terraform.io/hashicorp/kubernetes" }
  }
}

variable "size" { type = number }

resource "kubernetes_manifest" "settings" {
  manifest = {
    apiVersion = "v1"
    kind       = "ConfigMap"
    metadata   = { name = "settings", namespace = "tofu" }
    data       = { size = tostring(var.size) }
  }
}

resource "kubernetes_manifest" "web" {
  manifest = {
    apiVersion = "apps/v1"
    kind       = "Deployment"
    metadata   = { name = "web", namespace = "tofu" }
    spec = {
      replicas = var.size
      selector = { matchLabels = { app = "web" } }
      template = {
        metadata = { labels = { app = "web" } }
        spec = {
          containers = [{
            name      = "web"
            image     = "web:1"
            ports     = [{ containerPort = 8080 }]
            resources = { requests = { cpu = "10m" } }
          }]
        }
      }
    }
  }
  wait { rollout = true }
}

resource "kubernetes_manifest" "service" {
  manifest = {
    apiVersion = "v1"
    kind       = "Service"
    metadata   = { name = "web", namespace = "tofu" }
    spec       = { selector = { app = "web" }, ports = [{ port = 80, targetPort = 8080 }] }
  }
}

resource "kubernetes_manifest" "widget" {
  manifest = {
    apiVersion = "widgets.example.com/v1"
    kind       = "Widget"
    metadata   = { name = "widget", namespace = "tofu" }
    spec       = { size = var.size }
  }
}

data "kubernetes_resource" "api" {
  api_version = "v1"
  kind        = "Service"
  metadata {
    name      = "kubernetes"
    namespace = "default"
  }
}

output "api" { value = data.kubernetes_resource.api.object.spec.clusterIP }
