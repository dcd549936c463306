//! Teams that share a secure cluster through Redis clients. Each login selects its team's namespace.

use crate::harness::cluster::Cluster;
use crate::harness::operator::SECURE;
use crate::harness::redis_client::{RedisClient, array};
use crate::harness::server::stdout;
use crate::harness::tls::{Keys, TlsStream};

/// A fixed window, as rate limiters send it.
const WINDOW: &str =
    "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], 600) end return n";

/// Creates a team's namespace and user, and logs in at a node.
fn team(cluster: &Cluster, name: &str, node: usize) -> RedisClient<TlsStream> {
    stdout(&cluster.dkc(&["namespace", "create", name]));
    let created = cluster.dkc(&["user", "create", name, "--may", "count", "--namespace", name]);
    assert!(String::from_utf8_lossy(&created.stderr).contains(&format!("selects the namespace {name}")), "{created:?}");
    cluster.save(name, &created);

    let connector = Keys::of(&cluster.data_dir(0)).connector;
    let mut client = RedisClient::over(TlsStream::connect(&cluster.endpoints()[node], &connector));
    assert_eq!(client.ask(&format!("AUTH {name} {}", cluster.credentials(name).token.unwrap())), "+OK");
    client
}

/// How many of 20 calls pass a bucket of 5, and a window of 5.
fn passed(client: &mut RedisClient<TlsStream>) -> [usize; 2] {
    let bucket = client.pipeline(&vec![array(["CL.THROTTLE", "bucket:7", "4", "1", "600"]); 20]);
    let window = client.pipeline(&vec![array(["EVAL", WINDOW, "1", "window:7"]); 20]);
    [
        bucket.iter().filter(|reply| reply.starts_with("*5 :0")).count(),
        window.iter().filter(|reply| reply[1..].parse::<u32>().expect(reply) <= 5).count(),
    ]
}

#[test]
fn limiters_with_different_logins_share_no_key() {
    let cluster = Cluster::with_admin(3, SECURE);
    let mut ads = team(&cluster, "ads", 1);
    let mut shop = team(&cluster, "shop", 2);
    assert_eq!(passed(&mut ads), [5, 5]);

    // The other team can neither see nor reset these limits.
    for (command, reply) in [("DKC.TOP 10", "*0"), ("DBSIZE", ":0"), ("DEL bucket:7 window:7", ":0"), ("DEL ads", ":0")]
    {
        assert_eq!(shop.ask(command), reply, "{command}");
    }
    assert!(shop.ask("ZREVRANGE ads 0 9").starts_with("-NOPERM"));
    assert_eq!([passed(&mut shop), passed(&mut ads)], [[5, 5], [0, 0]]);
    assert_eq!(stdout(&cluster.dkc(&["-n", "ads", "get", "window:7"])), "40\n");
    assert_eq!(Keys::of(&cluster.data_dir(0)).log_in(&cluster.endpoints()[0]).ask("DBSIZE"), ":0");

    // The connection finds its namespace by name, also while its node still knows the old one.
    stdout(&cluster.dkc(&["namespace", "drop", "ads"]));
    assert!(ads.ask("INCR a").starts_with("-ERR the namespace of this login does not exist"));
    for _ in 0..2 {
        stdout(&cluster.dkc(&["namespace", "create", "ads"]));
        assert_eq!(ads.ask("EXISTS window:7"), ":0");
        assert_eq!(passed(&mut ads), [5, 5]);
        stdout(&cluster.dkc(&["namespace", "drop", "ads"]));
    }
    assert_eq!(passed(&mut shop), [0, 0]);
}
