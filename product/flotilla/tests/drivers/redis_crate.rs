//! The driver of the `redis` crate for the sweep of cluster clients. The file
//! `.ci/programs/cluster_clients/libraries.py` has the protocol.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::time::Duration;

use anyhow::Context as _;
use redis::Value;
use redis::cluster::ClusterClient;
use redis::cluster_async::ClusterConnection;
use redis::cluster_read_routing::{RandomReplicaStrategy, RoundRobinReplicaStrategy};
use redis::cluster_routing::{Route, RoutingInfo, SingleNodeRoutingInfo, SlotAddr};
use serde::Deserialize;
use serde_json::{Value as Json, json};

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
#[serde(untagged)]
enum Request {
    Connect { client: String, port: u16 },
    Send { client: String, name: String, arguments: Vec<String> },
}

fn main() -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut clients = BTreeMap::new();
    for line in io::stdin().lines() {
        let request = serde_json::from_str(&line?)?;
        let answer = match runtime.block_on(execute(&mut clients, request)) {
            Ok(value) => json!({ "value": value }),
            Err(error) => json!({ "error": error.to_string() }),
        };
        writeln!(io::stdout(), "{answer}")?;
    }
    Ok(())
}

async fn execute(
    clients: &mut BTreeMap<String, ClusterConnection>,
    request: Request,
) -> anyhow::Result<Json> {
    let (client, name, arguments) = match request {
        Request::Send { client, name, arguments } => (client, name, arguments),
        Request::Connect { client, port } => {
            let connection = connect(&client, port).await?;
            clients.insert(client, connection);
            return Ok(Json::Null);
        }
    };
    let connection = clients.get_mut(&client).context("the client is not connected")?;
    if name == "SCAN" {
        return Ok(scan(connection).await?.into());
    }
    let mut command = redis::Cmd::new();
    for word in name.split(' ').chain(arguments.iter().map(String::as_str)) {
        command.arg(word.chars().map(u8::try_from).collect::<Result<Vec<u8>, _>>()?);
    }
    Ok(as_json(command.query_async(connection).await?))
}

async fn connect(read_policy: &str, port: u16) -> anyhow::Result<ClusterConnection> {
    let builder = ClusterClient::builder([format!("redis://127.0.0.1:{port}")])
        .connection_timeout(TIMEOUT)
        .response_timeout(TIMEOUT);
    let builder = match read_policy {
        "random" => builder.read_routing_strategy(RandomReplicaStrategy),
        "round-robin" => builder.read_routing_strategy(RoundRobinReplicaStrategy::new()),
        _ => builder,
    };
    Ok(builder.build()?.get_async_connection().await?)
}

/// Scans each primary or, by the client's policy, its replicas. The crate has no scan of a cluster.
async fn scan(connection: &mut ClusterConnection) -> anyhow::Result<Vec<String>> {
    let map = as_json(redis::cmd("CLUSTER").arg("SLOTS").query_async(connection).await?);
    let mut slot_by_port = BTreeMap::new();
    for range in map.as_array().context("the map is an array")? {
        let slot = range[0].as_u64().context("a range begins with a slot")?;
        slot_by_port.insert(range[2][1].as_u64(), u16::try_from(slot)?);
    }
    let mut keys = Vec::new();
    for slot in slot_by_port.into_values() {
        let node = SingleNodeRoutingInfo::SpecificNode(Route::new(slot, SlotAddr::ReplicaOptional));
        let mut cursor = 0;
        loop {
            let command = redis::cmd("SCAN").arg(cursor).clone();
            let page = connection.route_command(command, RoutingInfo::SingleNode(node.clone()));
            let (next, found): (u64, Vec<String>) = redis::from_redis_value(page.await?)?;
            keys.extend(found);
            cursor = next;
            if cursor == 0 {
                break;
            }
        }
    }
    Ok(keys)
}

fn as_json(value: Value) -> Json {
    match value {
        Value::Nil => Json::Null,
        Value::Int(number) => number.into(),
        Value::BulkString(bytes) => bytes.into_iter().map(char::from).collect::<String>().into(),
        Value::Array(elements) => elements.into_iter().map(as_json).collect(),
        Value::Map(fields) => {
            let name = |key| as_json(key).as_str().unwrap_or_default().to_owned();
            fields.into_iter().map(|(key, value)| (name(key), as_json(value))).collect()
        }
        other => format!("{other:?}").into(),
    }
}
