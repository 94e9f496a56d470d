//! redis-py, ioredis and node-redis with their default settings.

use kvd_tests::{cluster, shared};

use crate::programs::client_script;

#[test]
fn python_and_node_clients_work_with_their_defaults() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb"]);
    for script in ["redis_py.py", "ioredis.js", "node_redis.js"] {
        let output = client_script(script)
            .arg(nodes[0].port.to_string())
            .output()
            .unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{script}: {errors}");
    }
}
