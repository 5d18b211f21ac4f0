# The fields of the Gateway API that the gateway acts on, in a short form of OpenAPI: a word is a type, [ITEM, MOST] a list, a map
# an object. A name that ends in ! is required; one that begins with $ is a keyword of the schema, and $rules stands for
# x-kubernetes-validations. Their messages are upstream's.
shared:
  - &port {$type: integer, $minimum: 1, $maximum: 65535}
  - &name {$type: string, $minLength: 1, $maxLength: 253}
  - &host {$pattern: '^(\*\.)?[a-z0-9]([-a-z0-9.]*[a-z0-9])?$', $maxLength: 253}
  - &token {$pattern: '^[-A-Za-z0-9!#$%&''*+.^_`|~]+$', $maxLength: 256}
  - &text {$type: string, $maxLength: 4096}
  - &time {$pattern: '^([0-9]{1,5}(h|m|s|ms)){1,4}$'}
  - &labels {$additionalProperties: {type: string}}
  - &core {$type: string, $default: ""}
  - &ours {$type: string, $default: gateway.networking.k8s.io}
  - &service {$type: string, $default: Service}
  - &weight {$type: integer, $minimum: 0, $maximum: 1000000, $default: 1}
  - &how {$enum: [Exact, RegularExpression], $default: Exact}
  - &pairs [{type: *how, name!: *token, value!: *text}, 16]
  - &parents
    - {group: *ours, kind: {$type: string, $default: Gateway}, namespace: *name, name!: *name, sectionName: *name, port: *port}
    - 32
  - &headers [{name!: *token, value!: *text}, 16]
  - &edit {set: *headers, add: *headers, remove: [string, 16]}
  - &path {type!: {$enum: [ReplaceFullPath, ReplacePrefixMatch]}, replaceFullPath: *text, replacePrefixMatch: *text}
  - &local {group!: string, kind!: string, name!: *name}
  - &filters
    - type!: {$enum: [RequestHeaderModifier, ResponseHeaderModifier, RequestMirror, RequestRedirect, URLRewrite, CORS, ExtensionRef]}
      requestHeaderModifier: *edit
      responseHeaderModifier: *edit
      requestMirror:
        backendRef!: {group: *core, kind: *service, namespace: *name, name!: *name, port: *port}
        percent: {$type: integer, $minimum: 0, $maximum: 100}
        fraction: {numerator!: {$type: integer, $minimum: 0}, denominator: {$type: integer, $minimum: 1, $default: 100}}
      requestRedirect:
        scheme: {$enum: [http, https]}
        hostname: *host
        port: *port
        path: *path
        statusCode: {$type: integer, $enum: [301, 302, 303, 307, 308], $default: 302}
      urlRewrite: {hostname: *host, path: *path}
      cors:
        allowOrigins: [*name, 64]
        allowMethods: [*token, 9]
        allowHeaders: [*token, 64]
        exposeHeaders: [*token, 64]
        allowCredentials: boolean
        maxAge: {$type: integer, $minimum: 1, $default: 5}
      extensionRef: *local
    - 16
  - &ported [{rule: "has(self.port) || self.group != '' || self.kind != 'Service'", message: Must have port for Service reference}]
  - &backends
    - {group: *core, kind: *service, namespace: *name, name!: *name, port: *port, weight: *weight, filters: *filters, $rules: *ported}
    - 16
  - &streams
    - name: *name
      backendRefs!: [{group: *core, kind: *service, namespace: *name, name!: *name, port: *port, weight: *weight, $rules: *ported}, 16]
    - 16
  - &root {type: PathPrefix, value: /}

GatewayClass:
  short: [gc]
  columns: [[Controller, .spec.controllerName], [Accepted, '.status.conditions[?(@.type=="Accepted")].status']]
  pending: [Accepted]
  spec:
    controllerName!: {$type: string, $minLength: 1, $maxLength: 253, $rules: [{rule: self == oldSelf, message: Value is immutable}]}
    description: string
    parametersRef: {group!: string, kind!: string, name!: *name, namespace: *name}

Gateway:
  short: [gtw]
  columns:
    - [Class, .spec.gatewayClassName]
    - [Address, ".status.addresses[*].value"]
    - [Programmed, '.status.conditions[?(@.type=="Programmed")].status']
  pending: [Accepted, Programmed]
  spec:
    gatewayClassName!: *name
    addresses: [{type: {$type: string, $default: IPAddress}, value: string}, 16]
    # Kept, so that such a Gateway is refused and not served without its guard.
    tls: {$x-kubernetes-preserve-unknown-fields: true}
    infrastructure: {labels: *labels, annotations: *labels, parametersRef: *local}
    listeners!:
      $type: array
      $minItems: 1
      $maxItems: 64
      $x-kubernetes-list-type: map
      $x-kubernetes-list-map-keys: [name]
      $rules:
        - rule: "self.all(l, !has(l.tls) || !(l.protocol in ['HTTP', 'TCP', 'UDP']))"
          message: "tls must not be specified for protocols ['HTTP', 'TCP', 'UDP']"
        - rule: "!self.exists(l, l.protocol == 'HTTPS' && has(l.tls) && l.tls.mode != 'Terminate')"
          message: tls mode must be Terminate for protocol HTTPS
        - rule: "self.all(l, !has(l.hostname) || !(l.protocol in ['TCP', 'UDP']))"
          message: "hostname must not be specified for protocols ['TCP', 'UDP']"
      $items:
        name!: *name
        port!: *port
        protocol!: *name
        hostname: *host
        tls:
          mode: {$enum: [Terminate, Passthrough], $default: Terminate}
          certificateRefs: [{group: *core, kind: {$type: string, $default: Secret}, namespace: *name, name!: *name}, 64]
          options: *labels
        allowedRoutes:
          $default: {namespaces: {from: Same}}
          kinds: [{group: *ours, kind!: string}, 8]
          namespaces:
            $default: {from: Same}
            from: {$enum: [All, Selector, Same], $default: Same}
            selector: {matchLabels: *labels, matchExpressions: [{key!: string, operator!: string, values: [string, 1024]}, 64]}

HTTPRoute:
  columns: [[Hostnames, .spec.hostnames]]
  spec:
    parentRefs: *parents
    hostnames: [*host, 16]
    rules:
      $type: array
      $maxItems: 16
      $default: [{matches: [{path: *root}]}]
      $items:
        $rules:
          - rule: "!has(self.filters) || !has(self.backendRefs) || size(self.backendRefs) == 0 || !self.filters.exists(f, has(f.requestRedirect))"
            message: RequestRedirect filter must not be used together with backendRefs
          - rule: >-
              !has(self.filters) || size(self.matches) == 1 && self.matches[0].path.type == 'PathPrefix' ||
              !self.filters.exists(f, has(f.urlRewrite) && has(f.urlRewrite.path) && f.urlRewrite.path.type == 'ReplacePrefixMatch')
            message: When using URLRewrite filter with path.replacePrefixMatch, exactly one PathPrefix match must be specified
          - rule: >-
              !has(self.filters) || size(self.matches) == 1 && self.matches[0].path.type == 'PathPrefix' ||
              !self.filters.exists(f, has(f.requestRedirect) && has(f.requestRedirect.path) && f.requestRedirect.path.type == 'ReplacePrefixMatch')
            message: When using RequestRedirect filter with path.replacePrefixMatch, exactly one PathPrefix match must be specified
        name: *name
        matches:
          $type: array
          $maxItems: 64
          $default: [{path: *root}]
          $items:
            path:
              $default: *root
              $rules:
                - rule: "self.type == 'RegularExpression' || self.value.startsWith('/')"
                  message: "value must be an absolute path and start with '/' when type one of ['Exact', 'PathPrefix']"
              type: {$enum: [Exact, PathPrefix, RegularExpression], $default: PathPrefix}
              value: {$type: string, $maxLength: 1024, $default: /}
            method: {$enum: [GET, HEAD, POST, PUT, DELETE, CONNECT, OPTIONS, TRACE, PATCH]}
            headers: *pairs
            queryParams: *pairs
        filters: *filters
        backendRefs: *backends
        timeouts:
          $rules:
            - rule: >-
                !has(self.request) || !has(self.backendRequest) || duration(self.request) == duration('0s') ||
                duration(self.backendRequest) <= duration(self.request)
              message: backendRequest timeout cannot be longer than request timeout
          request: *time
          backendRequest: *time
        retry: {attempts: integer, backoff: *time, codes: [{$type: integer, $minimum: 400, $maximum: 599}, 200]}

GRPCRoute:
  columns: [[Hostnames, .spec.hostnames]]
  spec:
    parentRefs: *parents
    hostnames: [*host, 16]
    rules:
      - name: *name
        matches: [{method: {type: *how, service: *text, method: *text}, headers: *pairs}, 64]
        filters: *filters
        backendRefs: *backends
      - 16

TLSRoute:
  spec: {parentRefs: *parents, hostnames: [*host, 1024], rules!: *streams}

TCPRoute:
  spec: {parentRefs: *parents, rules!: *streams}

UDPRoute:
  spec: {parentRefs: *parents, rules!: *streams}

ReferenceGrant:
  short: [refgrant]
  spec:
    from!: [{group!: string, kind!: string, namespace!: *name}, 16]
    to!: [{group!: string, kind!: string, name: *name}, 16]

BackendTLSPolicy:
  short: [btlspolicy]
  spec:
    targetRefs!: [{group!: string, kind!: string, name!: *name, sectionName: *name}, 16]
    options: *labels
    validation!:
      $rules:
        - rule: "has(self.wellKnownCACertificates) || has(self.caCertificateRefs) && size(self.caCertificateRefs) > 0"
          message: must specify either CACertificateRefs or WellKnownCACertificates
        - rule: "!has(self.wellKnownCACertificates) || !has(self.caCertificateRefs) || size(self.caCertificateRefs) == 0"
          message: must not contain both CACertificateRefs and WellKnownCACertificates
      hostname!: *host
      caCertificateRefs: [*local, 8]
      wellKnownCACertificates: {$enum: [System]}
      subjectAltNames: [{type!: {$enum: [Hostname, URI]}, hostname: *host, uri: *name}, 5]
