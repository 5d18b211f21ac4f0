//! ClusterIP and NodePort allocation. The node that accepts the write allocates locally and stores the result in the
//! Service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use ipnet::Ipv4Net;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use skein_base::ids::Uid;
use skein_base::order::IntoMap as _;
use skein_object::Key;

use super::request::Rejected;

/// The ClusterIPs and NodePorts in use, and the ranges they come from.
#[derive(Debug)]
pub struct Allocations {
    range: Ipv4Net,
    ports: RangeInclusive<u16>,
    reserved: BTreeSet<Ipv4Addr>,
    addresses: BTreeMap<Ipv4Addr, BTreeSet<Uid>>,
    node_ports: BTreeMap<u16, BTreeSet<Uid>>,
    /// The ports of load balancers. On the nodes' addresses, they win over equal NodePorts.
    balanced_ports: BTreeMap<u16, BTreeSet<Uid>>,
    /// Services that share an address or port with another Service, or lack a required address.
    contested: BTreeSet<Uid>,
}

impl Allocations {
    /// Creates an empty table. `reserved` addresses are assigned only to Services that request them explicitly.
    pub fn new(range: Ipv4Net, ports: RangeInclusive<u16>, reserved: impl IntoIterator<Item = Ipv4Addr>) -> Self {
        let reserved = reserved.into_iter().collect();
        let (addresses, node_ports, balanced_ports, contested) = Default::default();
        Self { range, ports, reserved, addresses, node_ports, balanced_ports, contested }
    }

    /// Records a Service's address and ports. Returns whether this reveals a new collision or a missing address, which
    /// only a merge can cause.
    pub fn claim(&mut self, uid: Uid, intent: &Map<String, Value>) -> bool {
        let before = self.contested.len();
        if lacks_address(intent) {
            self.contested.insert(uid);
        }
        for address in addresses(intent) {
            let users = self.addresses.entry(address).or_default();
            users.insert(uid);
            if users.len() > 1 {
                self.contested.extend(users.iter());
            }
        }
        for port in node_ports(intent) {
            let users = self.node_ports.entry(port).or_default();
            users.insert(uid);
            if users.len() > 1 {
                self.contested.extend(users.iter());
            }
        }
        for port in balanced_ports(intent) {
            self.balanced_ports.entry(port).or_default().insert(uid);
        }
        self.contested.len() > before
    }

    /// Returns whether any Service is waiting for conflict resolution.
    pub fn is_contested(&self) -> bool {
        !self.contested.is_empty()
    }

    /// Takes the Services that may collide with another Service.
    pub fn take_contested(&mut self) -> BTreeSet<Uid> {
        std::mem::take(&mut self.contested)
    }

    /// Reallocates any address or port that the Service shares with an older one, and assigns a missing address.
    /// Returns a description of each change.
    ///
    /// # Errors
    /// [`Rejected::Invalid`] if a range is full.
    pub fn resolve_collisions(
        &self,
        key: &Key,
        uid: Uid,
        intent: &mut Map<String, Value>,
        is_older: impl Fn(&Uid) -> bool,
    ) -> Result<Vec<String>, Rejected> {
        let mut moves = Vec::new();
        let taken = |users: Option<&BTreeSet<Uid>>| users.is_some_and(|users| users.iter().any(&is_older));
        let previous: Option<Ipv4Addr> = addresses(intent).next();
        let lacks = lacks_address(intent);
        let mut assigned: BTreeSet<u16> = node_ports(intent).into_iter().collect();
        let Some(Value::Object(spec)) = intent.get_mut("spec") else { return Ok(moves) };
        if lacks || previous.is_some_and(|previous| taken(self.addresses.get(&previous))) {
            let address = self.free_address(key, uid)?.to_string();
            let previous = previous.map_or_else(|| "none".to_owned(), |previous| previous.to_string());
            moves.push(format!("clusterIP {previous} becomes {address}"));
            spec.insert("clusterIPs".into(), json!([address]));
            spec.insert("clusterIP".into(), address.into());
        }
        for (i, port) in spec.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten().enumerate() {
            let Some(previous) = port["nodePort"].as_u64().and_then(|n| u16::try_from(n).ok()) else { continue };
            if taken(self.node_ports.get(&previous)) {
                let number = self.free_port(key, uid, i, &assigned)?;
                assigned.insert(number);
                moves.push(format!("nodePort {previous} becomes {number}"));
                port["nodePort"] = number.into();
            }
        }
        if let Some(previous) = health_port(spec).filter(|previous| taken(self.node_ports.get(previous))) {
            let number = self.free_port(key, uid, assigned.len(), &assigned)?;
            moves.push(format!("{HEALTH_PORT_FIELD} {previous} becomes {number}"));
            spec.insert(HEALTH_PORT_FIELD.into(), number.into());
        }
        Ok(moves)
    }

    /// Releases a Service's address and ports.
    pub fn release(&mut self, uid: Uid, intent: &Map<String, Value>) {
        release_all(&mut self.addresses, uid, addresses(intent));
        release_all(&mut self.node_ports, uid, node_ports(intent));
        release_all(&mut self.balanced_ports, uid, balanced_ports(intent));
    }

    /// Fills in a Service's address and ports, keeping those of `old` and allocating any that are missing.
    ///
    /// # Errors
    /// [`Rejected::Invalid`] if a requested value is in use or out of range, or a range is full.
    pub fn complete(
        &self,
        key: &Key,
        uid: Uid,
        intent: &mut Map<String, Value>,
        old: Option<&Map<String, Value>>,
    ) -> Result<(), Rejected> {
        let Some(Value::Object(spec)) = intent.get_mut("spec") else { return Ok(()) };
        let old = old.and_then(|old| old.get("spec")).and_then(Value::as_object);
        self.complete_address(key, uid, spec, old)?;
        self.complete_ports(key, uid, spec, old)
    }

    fn complete_address(
        &self,
        key: &Key,
        uid: Uid,
        spec: &mut Map<String, Value>,
        old: Option<&Map<String, Value>>,
    ) -> Result<(), Rejected> {
        if service_type(spec) == "ExternalName" {
            // Changing the type to ExternalName drops the previous address.
            for field in ["clusterIP", "clusterIPs"] {
                if old.is_some_and(|old| old.get(field) == spec.get(field)) {
                    spec.remove(field);
                }
            }
            return Ok(());
        }
        let requested =
            string_field(spec, "clusterIP").or_else(|| spec.get("clusterIPs")?[0].as_str().map(str::to_owned));
        let previous =
            old.filter(|old| service_type(old) != "ExternalName").and_then(|old| string_field(old, "clusterIP"));
        let address = match requested.or_else(|| previous.clone()) {
            Some(none) if none == "None" => none,
            // Keep the address even if it collides: the leader resolves collisions.
            Some(unchanged) if Some(&unchanged) == previous.as_ref() => unchanged,
            Some(requested) => self.check_address(key, uid, requested)?,
            None => self.free_address(key, uid)?.to_string(),
        };
        spec.insert("clusterIPs".into(), json!([address]));
        spec.insert("clusterIP".into(), address.into());
        Ok(())
    }

    fn check_address(&self, key: &Key, uid: Uid, requested: String) -> Result<String, Rejected> {
        let refuse = |reason: String| {
            let message = format!("failed to allocate IP {requested}: {reason}");
            invalid(key, "spec.clusterIPs", format!("[{requested:?}]"), message)
        };
        let address = requested.parse().ok().filter(|a| self.range.contains(a) && !self.is_network_or_broadcast(*a));
        let Some(address) = address else {
            let range = self.range;
            return Err(refuse(format!(
                "the provided IP ({requested}) is not in the valid range. The range of valid IPs is {range}"
            )));
        };
        if taken_by_other(self.addresses.get(&address), uid) {
            return Err(refuse("provided IP is already allocated".into()));
        }
        Ok(requested)
    }

    fn is_network_or_broadcast(&self, address: Ipv4Addr) -> bool {
        address == self.range.network() || address == self.range.broadcast()
    }

    fn free_address(&self, key: &Key, uid: Uid) -> Result<Ipv4Addr, Rejected> {
        let first = u32::from(self.range.network());
        let size = u32::from(self.range.broadcast()) - first + 1;
        let start = hash(uid) % size;
        let candidates = (0..size).map(|i| Ipv4Addr::from(first + (start + i) % size));
        let free = |a: &Ipv4Addr| {
            !self.is_network_or_broadcast(*a) && !self.reserved.contains(a) && !self.addresses.contains_key(a)
        };
        candidates.into_iter().find(free).ok_or_else(|| {
            invalid(key, "spec.clusterIPs", "[]string(nil)".into(), "failed to allocate IP: range is full".into())
        })
    }

    fn complete_ports(
        &self,
        key: &Key,
        uid: Uid,
        spec: &mut Map<String, Value>,
        old: Option<&Map<String, Value>>,
    ) -> Result<(), Rejected> {
        let kind = service_type(spec);
        let needs_node_port = kind == "NodePort"
            || kind == "LoadBalancer" && spec.get("allocateLoadBalancerNodePorts") != Some(&Value::Bool(false));
        let previous = old.map(ports_by_name).unwrap_or_default();
        let previous_type = old.map(service_type);
        let Some(Value::Array(ports)) = spec.get_mut("ports") else { return Ok(()) };
        let mut assigned: BTreeSet<u16> = BTreeSet::new();
        for (i, port) in ports.iter_mut().enumerate() {
            let name = port["name"].as_str().unwrap_or_default();
            let requested = port["nodePort"].as_u64().filter(|n| *n != 0);
            let before = previous.get(name).copied();
            let allows_node_port = matches!(&*kind, "NodePort" | "LoadBalancer");
            let number = match requested {
                // A type change drops the previous port, unless a different one is requested.
                Some(n)
                    if !allows_node_port
                        && before.map(u64::from) == Some(n)
                        && previous_type.as_deref() != Some(&*kind) =>
                {
                    None
                }
                // Keep the port even if it collides: the leader resolves collisions.
                Some(n) if allows_node_port && before.map(u64::from) == Some(n) => before,
                Some(n) => Some(self.check_port(key, uid, &format!("spec.ports[{i}].nodePort"), n)?),
                None => before.filter(|n| allows_node_port && !assigned.contains(n)),
            };
            let number = match number {
                None if needs_node_port => Some(self.free_port(key, uid, i, &assigned)?),
                number => number,
            };
            if let (Some(number), Value::Object(port)) = (number, &mut *port) {
                assigned.insert(number);
                port.insert("nodePort".into(), number.into());
            } else if let Value::Object(port) = port {
                port.remove("nodePort");
            }
        }
        if kind == "LoadBalancer" && spec.get("externalTrafficPolicy").is_some_and(|policy| policy == "Local") {
            let before = old.and_then(health_port);
            let number = match (spec.get(HEALTH_PORT_FIELD).and_then(Value::as_u64).filter(|n| *n != 0), before) {
                (Some(requested), _) if before.map(u64::from) != Some(requested) => {
                    self.check_port(key, uid, "spec.healthCheckNodePort", requested)?
                }
                (_, Some(before)) => before,
                (_, None) => self.free_port(key, uid, assigned.len(), &assigned)?,
            };
            spec.insert(HEALTH_PORT_FIELD.into(), number.into());
        }
        Ok(())
    }

    fn check_port(&self, key: &Key, uid: Uid, field: &str, requested: u64) -> Result<u16, Rejected> {
        let refuse = |reason: String| invalid(key, field, requested.to_string(), reason);
        let port = u16::try_from(requested).ok().filter(|port| self.ports.contains(port));
        let Some(port) = port else {
            return Err(refuse(format!(
                "provided port is not in the valid range. The range of valid ports is {}-{}",
                self.ports.start(),
                self.ports.end()
            )));
        };
        if taken_by_other(self.node_ports.get(&port), uid) {
            return Err(refuse("provided port is already allocated".into()));
        }
        Ok(port)
    }

    fn free_port(&self, key: &Key, uid: Uid, i: usize, assigned: &BTreeSet<u16>) -> Result<u16, Rejected> {
        let size = u32::from(self.ports.end() - self.ports.start()) + 1;
        // Start the search at a different offset for each port of the Service.
        let start = hash(uid).wrapping_add(u32::try_from(i).unwrap_or(0).wrapping_mul(7_919)) % size;
        let candidates = (0..size).filter_map(|n| u16::try_from((start + n) % size).ok());
        let free = |port: &u16| !self.node_ports.contains_key(port) && !assigned.contains(port);
        let mut free = candidates.map(|n| self.ports.start() + n).filter(free);
        // A load balancer's port is the last resort: it may have another protocol or an address of its own.
        free.clone().find(|port| !self.balanced_ports.contains_key(port)).or_else(|| free.next()).ok_or_else(|| {
            let message = "failed to allocate a nodePort: range is full".to_owned();
            invalid(key, &format!("spec.ports[{i}].nodePort"), "0".into(), message)
        })
    }
}

fn release_all<T: Ord>(table: &mut BTreeMap<T, BTreeSet<Uid>>, uid: Uid, values: impl IntoIterator<Item = T>) {
    for value in values {
        if table.get_mut(&value).is_some_and(|users| users.remove(&uid) && users.is_empty()) {
            table.remove(&value);
        }
    }
}

/// Returns whether a Service lacks a required ClusterIP. This happens after concurrent changes of its type.
fn lacks_address(intent: &Map<String, Value>) -> bool {
    let Some(Value::Object(spec)) = intent.get("spec") else { return false };
    service_type(spec) != "ExternalName" && string_field(spec, "clusterIP").is_none()
}

fn invalid(key: &Key, field: &str, value: String, message: String) -> Rejected {
    Rejected::Invalid { key: key.clone(), field: field.to_owned(), value, message }
}

fn taken_by_other(users: Option<&BTreeSet<Uid>>, uid: Uid) -> bool {
    users.is_some_and(|users| users.iter().any(|user| *user != uid))
}

fn service_type(spec: &Map<String, Value>) -> String {
    string_field(spec, "type").unwrap_or_else(|| "ClusterIP".into())
}

fn string_field(map: &Map<String, Value>, field: &str) -> Option<String> {
    map.get(field)?.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
}

fn addresses(intent: &Map<String, Value>) -> impl Iterator<Item = Ipv4Addr> {
    let address = intent.get("spec").and_then(|spec| spec["clusterIP"].as_str()?.parse().ok());
    address.into_iter()
}

fn node_ports(intent: &Map<String, Value>) -> Vec<u16> {
    let ports = intent.get("spec").and_then(|spec| spec["ports"].as_array());
    let number = |port: &Value| u16::try_from(port["nodePort"].as_u64()?).ok();
    let health = intent.get("spec").and_then(Value::as_object).and_then(health_port);
    ports.into_iter().flatten().filter_map(number).chain(health).collect()
}

fn balanced_ports(intent: &Map<String, Value>) -> Vec<u16> {
    #[derive(Deserialize)]
    struct Spec<'a> {
        r#type: &'a str,
        ports: Vec<Port>,
    }
    #[derive(Deserialize)]
    struct Port {
        port: u16,
    }
    let spec = intent.get("spec").and_then(|spec| Spec::deserialize(spec).ok());
    spec.into_iter().filter(|it| it.r#type == "LoadBalancer").flat_map(|it| it.ports).map(|it| it.port).collect()
}

const HEALTH_PORT_FIELD: &str = "healthCheckNodePort";

fn health_port(spec: &Map<String, Value>) -> Option<u16> {
    u16::try_from(spec.get(HEALTH_PORT_FIELD)?.as_u64()?).ok().filter(|port| *port != 0)
}

fn ports_by_name(spec: &Map<String, Value>) -> BTreeMap<String, u16> {
    let ports = spec.get("ports").and_then(Value::as_array);
    let named = |port: &Value| {
        let number = u16::try_from(port["nodePort"].as_u64()?).ok()?;
        Some((port["name"].as_str().unwrap_or_default().to_owned(), number))
    };
    ports.into_iter().flatten().filter_map(named).into_map()
}

fn hash(uid: Uid) -> u32 {
    let spread = Uid::derived(&[b"allocation", &uid.0]);
    u32::from_be_bytes([spread.0[0], spread.0[1], spread.0[2], spread.0[3]])
}

#[cfg(test)]
mod tests {
    use skein_object::kinds;

    use super::*;

    #[test]
    fn the_port_of_a_load_balancer_is_drawn_last() {
        let mut table = Allocations::new("10.96.0.0/24".parse().unwrap(), 30000..=30001, []);
        let key = Key::new(&kinds::SERVICE, "shop", "web");
        let drawn = |table: &Allocations, assigned: &[u16]| {
            let assigned = assigned.iter().copied().collect();
            BTreeSet::from_iter((1..20).map(|n| table.free_port(&key, Uid([n; 16]), 0, &assigned).unwrap()))
        };
        let balancer = json!({"spec": {"type": "LoadBalancer", "ports": [{"port": 30000}]}});
        table.claim(Uid([0; 16]), balancer.as_object().unwrap());
        assert_eq!(drawn(&table, &[]), [30001].into());
        assert_eq!(drawn(&table, &[30001]), [30000].into());
        table.release(Uid([0; 16]), balancer.as_object().unwrap());
        assert_eq!(drawn(&table, &[]), [30000, 30001].into());
    }
}
