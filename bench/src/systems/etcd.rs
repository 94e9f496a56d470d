//! etcd and its gRPC client.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use http::uri::PathAndQuery;
use prost::Message;
use tokio::runtime::Runtime;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use super::ports::free_port;
use super::until;
use crate::cleanup::Process;
use crate::delays::Link;
use crate::load::driver::{self, Caller, Schedule};
use crate::sample::Load;
use crate::setup::Setup;
use crate::work::{Route, Work};
use crate::{resp, template, usage};

const MEMBERS: u8 = 3;

/// Clients share this many HTTP/2 connections.
const CONNECTIONS: u32 = 10;

/// Clients that load the keys.
const FILL_CLIENTS: u32 = 500;

/// Room for every version of every key that a run puts.
const QUOTA_BYTES: &str = "8589934592";

// The parts of etcd's messages that are needed here; see its `rpc.proto` and `kv.proto`.

/// `etcdserverpb.PutRequest`.
#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// `etcdserverpb.PutResponse`, without its header.
#[derive(Clone, PartialEq, Message)]
struct PutResponse {}

/// `etcdserverpb.RangeRequest` of one key, linearizable.
#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

/// `etcdserverpb.RangeResponse`, reduced to the matching entries.
#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
}

/// `mvccpb.KeyValue`, without its versions.
#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}

/// `etcdserverpb.StatusRequest`.
#[derive(Clone, PartialEq, Message)]
struct StatusRequest {}

/// `etcdserverpb.StatusResponse`, reduced to the leader's id.
#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

/// `etcdserverpb.ResponseHeader`, reduced to the member's id.
#[derive(Clone, PartialEq, Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

async fn ask<Q, A>(client: &mut Grpc<Channel>, path: &'static str, request: Q) -> Result<A>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    client.ready().await?;
    let codec = ProstCodec::<Q, A>::default();
    let method = PathAndQuery::from_static(path);
    let answer = client
        .unary(tonic::Request::new(request), method, codec)
        .await;
    Ok(answer.context(path)?.into_inner())
}

/// A client that puts `value`, or reads if it has none.
struct KvClient<K> {
    key: K,
    client: Grpc<Channel>,
    value: Option<Vec<u8>>,
}

impl<K: Fn(u64) -> u64> Caller for KvClient<K> {
    async fn call(&mut self, index: u64) -> Result<()> {
        let number = (self.key)(index);
        let key = resp::key(number).into_bytes();
        match &self.value {
            Some(value) => {
                let value = value.clone();
                let put = PutRequest { key, value };
                ask::<_, PutResponse>(&mut self.client, "/etcdserverpb.KV/Put", put).await?;
            }
            None => {
                let range = RangeRequest { key };
                let answer: RangeResponse =
                    ask(&mut self.client, "/etcdserverpb.KV/Range", range).await?;
                ensure!(answer.kvs.len() == 1, "key {number} is not there");
            }
        }
        Ok(())
    }
}

/// A cluster.
pub(crate) struct Etcd {
    members: Vec<Member>,
    runtime: Runtime,
    _links: Vec<Link>,
}

struct Member {
    command: Command,
    log: PathBuf,
    port: u16,
    process: Option<Process>,
}

impl Etcd {
    /// Starts a cluster.
    pub(crate) fn start(setup: &Setup) -> Result<Self> {
        let ports = (0..MEMBERS)
            .map(|_| Ok((free_port()?, free_port()?)))
            .collect::<Result<Vec<_>>>()?;
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let mut links = Vec::new();
        let mut advertised = Vec::new();
        for (_, peer) in &ports {
            let link = setup.link(*peer)?;
            advertised.push(url(link.as_ref().map_or(*peer, Link::port)));
            links.extend(link);
        }
        let cluster = advertised.iter().enumerate();
        let cluster: Vec<String> = cluster.map(|(n, url)| format!("node{n}={url}")).collect();
        let mut members = Vec::new();
        for (n, (port, peer)) in ports.iter().copied().enumerate() {
            let dir = setup.dir.join(format!("etcd-{port}"));
            let log = dir.with_extension("log");
            let mut command = setup.server("etcd");
            command
                .args(["--name", &format!("node{n}")])
                .args(["--listen-client-urls", &url(port)])
                .args(["--advertise-client-urls", &url(port)])
                .args(["--listen-peer-urls", &url(peer)])
                .args(["--initial-advertise-peer-urls", &advertised[n]])
                .args(["--initial-cluster", &cluster.join(",")])
                .args(["--initial-cluster-token", &format!("bench-{}", ports[0].0)])
                .args(["--quota-backend-bytes", QUOTA_BYTES])
                .args(["--logger", "zap", "--log-level", "error"])
                .arg("--data-dir")
                .arg(&dir)
                .stdin(Stdio::null());
            members.push(Member {
                command,
                log,
                port,
                process: None,
            });
        }
        let mut etcd = Etcd {
            members,
            runtime: driver::runtime()?,
            _links: links,
        };
        etcd.spawn()?;
        Ok(etcd)
    }

    fn spawn(&mut self) -> Result<()> {
        for member in &mut self.members {
            let log = File::options()
                .create(true)
                .append(true)
                .open(&member.log)?;
            let command = member.command.stdout(log.try_clone()?).stderr(log);
            member.process = Some(Process::start(command)?);
        }
        self.leader().map(drop)
    }

    /// The index of the leader, once every member knows it.
    fn leader(&self) -> Result<usize> {
        until("etcd has a leader", Duration::from_millis(20), || {
            let mut leader = None;
            for (n, member) in self.members.iter().enumerate() {
                let status: StatusResponse = self.runtime.block_on(async {
                    let mut client = Grpc::new(connect(member.port).await?);
                    ask(
                        &mut client,
                        "/etcdserverpb.Maintenance/Status",
                        StatusRequest {},
                    )
                    .await
                })?;
                let own = status.header.context("a header")?.member_id;
                if status.leader == 0 {
                    return Ok(None);
                }
                if status.leader == own {
                    leader = Some(n);
                }
            }
            Ok(leader)
        })
    }

    /// The client port of the leader or of a follower.
    pub(crate) fn port(&self, route: Route) -> Result<u16> {
        let offset = usize::from(route != Route::Leader);
        Ok(self.members[(self.leader()? + offset) % self.members.len()].port)
    }

    /// Loads the keys, then restarts the members: many puts halve the read rate until a restart.
    pub(crate) fn fill(&mut self, keys: u64, value_bytes: u32) -> Result<()> {
        let work = Work::SET.clients(FILL_CLIENTS).values(value_bytes);
        self.run(
            self.port(Route::Leader)?,
            &work,
            Schedule::closed(keys),
            |index| index,
        )?;
        for member in &mut self.members {
            member.process = None;
        }
        self.spawn()?;
        usage::wait_until_idle(&self.processes())
    }

    /// Sends puts or ranges, without pipelining. `key` maps a call's index to its key's number.
    pub(crate) fn run(
        &self,
        port: u16,
        work: &Work,
        schedule: Schedule,
        key: impl Fn(u64) -> u64 + Copy + 'static,
    ) -> Result<Load> {
        self.run_on(CONNECTIONS, port, work, schedule, key)
    }

    /// Like [`Etcd::run`], with clients that share this many connections.
    pub(crate) fn run_on(
        &self,
        connections: u32,
        port: u16,
        work: &Work,
        schedule: Schedule,
        key: impl Fn(u64) -> u64 + Copy + 'static,
    ) -> Result<Load> {
        let value = work
            .writes()
            .then(|| template::value(work.value_bytes).into_bytes());
        self.runtime.block_on(async {
            let mut channels = Vec::new();
            for _ in 0..connections {
                channels.push(connect(port).await?);
            }
            let clients = (0..work.clients as usize).map(|n| KvClient {
                client: Grpc::new(channels[n % channels.len()].clone()),
                key,
                value: value.clone(),
            });
            driver::drive(clients.collect(), schedule).await
        })
    }

    /// The processes of its members.
    pub(crate) fn processes(&self) -> Vec<u32> {
        self.members
            .iter()
            .filter_map(|member| Some(member.process.as_ref()?.id()))
            .collect()
    }
}

async fn connect(port: u16) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}"))?;
    Ok(endpoint
        .connect_timeout(Duration::from_secs(5))
        .connect()
        .await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_etcd_wire_format() {
        let put = PutRequest {
            key: b"k".to_vec(),
            value: b"vv".to_vec(),
        };
        assert_eq!(put.encode_to_vec(), b"\x0a\x01k\x12\x02vv");
        // Header (member 5, revision 6), one key with the value "v", count 1.
        let range = b"\x0a\x04\x10\x05\x18\x06\x12\x06\x0a\x01k\x2a\x01v\x20\x01";
        let range = RangeResponse::decode(&range[..]).unwrap();
        assert_eq!(range.kvs[0].value, b"v");
        // The same header, then version, size and leader 7.
        let status = b"\x0a\x04\x10\x05\x18\x06\x12\x013\x18\x64\x20\x07";
        let status = StatusResponse::decode(&status[..]).unwrap();
        assert_eq!((status.header.unwrap().member_id, status.leader), (5, 7));
    }
}
