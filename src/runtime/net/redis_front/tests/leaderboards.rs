//! Sorted sets in a simulated cluster, whose clients run concurrently, turn by turn.

use std::collections::BTreeMap;

use super::*;
use crate::types::ids::NodeId;
use crate::types::namespace::Periods;
use crate::types::prng::Prng;
use dkc_testkit::mutant::assert_caught;

/// The wall clock at the start. A minute begins then.
const START_MICROS: u64 = 1_800_000_000_000_000;

struct Connection {
    site: usize,
    session: Session,
    unread: Vec<u8>,
    out: Vec<u8>,
}

struct World {
    cluster: ClusterHost,
    front: RedisFront,
    connections: Vec<Connection>,
}

impl World {
    /// The connections go to the nodes in turn.
    fn new(nodes: usize, connections: usize) -> World {
        let addresses: Vec<_> = (1..=nodes).map(|node| format!("db{node}:7400")).collect();
        let cluster = ClusterHost::found(&addresses, 3, WallClock::showing(Micros(0), START_MICROS), |config| config);
        let connect =
            |id| Connection { site: id % nodes, session: Session::new(id as u64), unread: Vec::new(), out: Vec::new() };
        let front = RedisFront::new(true, StoreId(0), Arc::new(RedisShared::new(1)));
        World { cluster, front, connections: (0..connections).map(connect).collect() }
    }

    fn send(&mut self, connection: usize, commands: &[String]) {
        self.connections[connection].unread.extend(commands.iter().flat_map(|one| one.bytes().chain(*b"\n")));
    }

    fn is_idle(&self, connection: usize) -> bool {
        let Connection { session, unread, .. } = &self.connections[connection];
        unread.is_empty() && !session.is_waiting()
    }

    /// Each session goes on until it waits, and each store has one turn. Time passes only if nothing else happens.
    fn turn(&mut self) {
        let now = self.cluster.now;
        for (id, Connection { site, session, unread, out }) in (1..).map(ConnectionId).zip(&mut self.connections) {
            let gateway = &mut self.cluster.hosts[*site].gateway;
            session.time_out(now, out);
            loop {
                let (taken, next) = self.front.next(now, (id, &mut *session), unread, (gateway, usize::MAX), out);
                unread.drain(..taken);
                match next {
                    Next::Request(frame) => _ = gateway.translated(now, id, frame),
                    Next::Increments(request_id, request) => _ = gateway.increment(now, id, request_id, request),
                    Next::Namespaces(request_id, request) => _ = gateway.namespaces(now, id, request_id, request),
                    Next::Again => {}
                    Next::Close | Next::Bytes | Next::Answer => break,
                }
            }
        }

        if !self.cluster.round() {
            self.cluster.now = now.plus(10_000);
        }
        let mut unencoded = self.cluster.unencoded.drain(..);
        for (frame, bytes) in self.cluster.frames.drain(..) {
            let reply = frame.unencoded.and_then(|_| unencoded.next());
            let number = (frame.connection.0 as usize).wrapping_sub(1);
            let Some(Connection { session, out, .. }) = self.connections.get_mut(number) else { continue };
            match reply {
                Some((id, reply)) => deliver(session, now, id, &reply, out),
                None => session.answered(now, &bytes, out),
            }
        }
    }

    /// The lines of a connection's replies, without the lengths of strings and lists. `between` runs before each turn.
    fn finish(&mut self, connection: usize, mut between: impl FnMut(&mut World)) -> Vec<String> {
        let deadline = self.cluster.now.plus(60_000_000);
        while !self.is_idle(connection) {
            assert!(self.cluster.now < deadline, "the commands are not answered");
            between(self);
            self.turn();
        }
        let text = String::from_utf8(std::mem::take(&mut self.connections[connection].out)).expect("text");
        let lines = text.lines().filter(|line| *line == "$-1" || !line.starts_with(['$', '*']));
        lines.map(|line| line.trim_start_matches(':').to_owned()).collect()
    }

    fn ask(&mut self, commands: &[String]) -> Vec<String> {
        self.send(0, commands);
        self.finish(0, |_| {})
    }

    /// Gives the members `m0` and so on of the set `s` these scores.
    fn fill(&mut self, scores: impl Iterator<Item = u64>) {
        let pairs: String = scores.enumerate().map(|(member, score)| format!(" {score} m{member}")).collect();
        assert!(!self.ask(&[format!("ZADD s{pairs}")])[0].starts_with('-'));
    }

    /// The members of `s`, once the cluster answers.
    fn members(&mut self) -> BTreeMap<String, i64> {
        loop {
            let lines = self.ask(&["ZREVRANGE s 0 -1 WITHSCORES".into()]);
            if lines.len() != 1 {
                return lines.chunks(2).map(|row| (row[0].clone(), row[1].parse().expect("a score"))).collect();
            }
            self.cluster.advance(100_000);
        }
    }
}

/// Compares the replies with those of a set in memory, up to the first write of unknown outcome. No later read may be
/// answered, because that write could still be applied. Returns how many reads it has checked.
fn check_in_order(mut set: BTreeMap<String, i64>, commands: &[String], replies: &[String]) -> usize {
    assert_eq!(commands.len(), replies.len(), "{replies:?}");
    let (mut checked, mut is_in_doubt) = (0, false);
    for (command, reply) in commands.iter().zip(replies) {
        let is_read = !command.starts_with("ZINCRBY") && !command.starts_with("ZREM");
        is_in_doubt |= reply.starts_with("-UNKNOWN");
        let expected = match command.split(' ').collect::<Vec<_>>()[..] {
            _ if reply.starts_with("-UNAVAILABLE") || (is_in_doubt && !is_read) => continue,
            _ if is_in_doubt => "-UNAVAILABLE".to_owned(),
            ["ZINCRBY", _, delta, member] => {
                let score = set.entry(member.into()).or_default();
                *score += delta.parse::<i64>().expect("a number");
                score.to_string()
            }
            ["ZREM", _, member] => u8::from(set.remove(member).is_some()).to_string(),
            ["ZCARD", _] => set.len().to_string(),
            ["ZCOUNT", ..] => set.values().filter(|score| **score >= 20).count().to_string(),
            [_, _, member] => set.get(member).map_or("$-1".into(), |own| {
                set.iter().filter(|(other, score)| (*score, other.as_str()) > (own, member)).count().to_string()
            }),
            _ => unreachable!("{command}"),
        };
        checked += usize::from(is_read);
        assert_eq!(*reply, expected, "{command} in {commands:?}");
    }
    checked
}

#[test]
fn ranks_in_pipelines_reflect_exactly_the_earlier_writes_through_kills_and_splits() {
    // The reads that were answered after a fault in their pipeline.
    let (mut after_kills, mut after_splits, mut unknown) = (0, 0, 0);
    for seed in 0..6 {
        let (mut prng, mut world) = (Prng::new(seed), World::new(3, 1));
        world.fill((0..300).map(|member| member % 40));
        for pipeline in 0..10 {
            let before = world.members();
            let command = |_| match (prng.below(8), prng.below(24)) {
                (0..3, member) => format!("ZINCRBY s {} m{member}", prng.below(41) as i64 - 20),
                (3, member) => format!("ZREM s m{member}"),
                (4, 0..12) => "ZCARD s".to_owned(),
                (4, _) => "ZCOUNT s 20 +inf".to_owned(),
                (_, member) => format!("ZREVRANK s m{member}"),
            };
            let commands: Vec<_> = (0..if pipeline % 4 == 0 { 400 } else { 40 }).map(command).collect();

            // The fault comes in any turn of the pipeline. The client's own node stays up.
            let (mut turns_left, victim) = (prng.below(9) as i64, 1 + prng.below(2) as usize);
            let (splits, mut is_before_replies) = (matches!(pipeline, 2 | 7), false);
            world.send(0, &commands);
            let replies = world.finish(0, |World { cluster, connections, .. }| {
                turns_left -= 1;
                if turns_left == -1 {
                    // The first few replies may be those of writes.
                    is_before_replies = connections[0].out.len() < 100;
                    if splits { cluster.split_all() } else { cluster.kill(NodeId(victim as u64 + 1)) }
                }
            });
            let checked = check_in_order(before, &commands, &replies);
            *(if splits { &mut after_splits } else { &mut after_kills }) += if is_before_replies { checked } else { 0 };
            unknown += replies.iter().filter(|reply| reply.starts_with("-UNKNOWN")).count();
            if world.cluster.down.remove(&victim) {
                world.cluster.restart(victim);
                world.cluster.advance(1_000_000);
            }
        }
    }
    assert!(after_kills > 100 && after_splits > 100 && unknown > 0, "{after_kills}, {after_splits}, {unknown}");
}

#[test]
fn a_player_is_among_its_neighbours_exactly_once_while_scores_change() {
    let (mut prng, mut world) = (Prng::new(1), World::new(3, 3));
    world.fill(0..200);
    let mut ranks = BTreeSet::new();
    for _ in 0..150 {
        world.send(0, &["DKC.AROUND s m0 3".into()]);
        let lines = world.finish(0, |world| {
            for writer in [1, 2] {
                let moves = [0, 1 + prng.below(199)].map(|member| format!("ZADD s {} m{member}", 90 + prng.below(20)));
                if world.is_idle(writer) {
                    world.send(writer, &moves);
                }
            }
        });
        let rank: usize = lines[0].parse().expect("a rank");
        let rows: Vec<(i64, &str)> =
            lines[1..].chunks(2).map(|row| (row[1].parse().expect("a score"), &*row[0])).collect();
        let own: Vec<_> = (0..rows.len()).filter(|place| rows[*place].1 == "m0").collect();
        assert_eq!((own, rows.len()), (vec![rank.min(3)], 1 + rank.min(3) + (199 - rank).min(3)), "{lines:?}");
        assert!(rows.is_sorted_by(|one, other| one > other), "{lines:?}");
        ranks.insert(rank);
    }
    assert!(ranks.len() > 20, "the player moves");
}

#[test]
fn the_true_top_100_survive_while_50_clients_trim() {
    let (mut prng, mut world) = (Prng::new(2), World::new(3, 50));
    world.fill(0..1);
    let mut best = BTreeMap::new();
    for round in 0..12 {
        for connection in 0..50 {
            // Scores are distinct, and tend to rise.
            let (member, score) = (prng.below(300), (prng.below(60) + 5 * round) * 1_000 + 50 * round + connection + 1);
            let known = best.entry(format!("m{member}")).or_default();
            *known = (score as i64).max(*known);
            world.send(
                connection as usize,
                &[format!("ZADD s GT {score} m{member}"), "ZREMRANGEBYRANK s 0 -101".into()],
            );
            world.turn();
        }
    }
    let finish_all = |world: &mut World| {
        for connection in 0..50 {
            assert!(world.finish(connection, |_| {}).iter().all(|reply| !reply.starts_with('-')));
        }
    };
    finish_all(&mut world);

    // In each turn of a trim, one of the members that it reads rises to the top.
    world.ask(&(1..50).map(|late| format!("ZADD s 0 late{late}")).collect::<Vec<_>>());
    world.send(0, &["ZREMRANGEBYRANK s 0 -101".into()]);
    for late in 1..50 {
        best.insert(format!("late{late}"), 1_000_000 + late);
        world.send(late as usize, &[format!("ZADD s GT {} late{late}", 1_000_000 + late)]);
        world.turn();
    }
    finish_all(&mut world);
    world.ask(&["ZREMRANGEBYRANK s 0 -101".into()]);
    let mut top: Vec<_> = best.into_iter().collect();
    top.sort_by_key(|(_, score)| -score);
    assert_eq!(world.members(), top.into_iter().take(100).collect());
}

/// The period ends between the writes and the read of the positions.
#[test]
fn ranks_between_writes_read_the_period_of_the_writes() {
    let mut world = World::new(1, 1);
    let set = Namespace { name: "s".into(), periods: Some(Periods { seconds: 60, kept: 1 }), ..Namespace::default() };
    world.cluster.ask_shard(0, ShardId::META, PartBody::ChangeCluster(ClusterChange::CreateNamespace(set)));
    world.cluster.advance(100_000);
    world.fill(10..15);
    world.cluster.advance(59_900_000 - world.cluster.now.0);

    world.send(0, &["ZINCRBY s 1 a", "ZREVRANK s a", "ZINCRBY s 12 a", "ZREVRANK s a", "ZCARD s"].map(String::from));
    world.turn();
    world.cluster.advance(200_000);
    assert_eq!(world.finish(0, |_| {}), ["1", "5", "13", "2", "6"]);
    assert_eq!(world.ask(&["ZCARD s".into()]), ["0"]);
}

#[test]
fn wrong_rows_and_ranks_are_noticed() {
    let tests: [(&str, fn()); 6] = [
        ("ranks-see-later-writes", ranks_in_pipelines_reflect_exactly_the_earlier_writes_through_kills_and_splits),
        ("ranks-miss-the-last-write", ranks_in_pipelines_reflect_exactly_the_earlier_writes_through_kills_and_splits),
        (
            "pipelined-writes-pass-table-reads",
            ranks_in_pipelines_reflect_exactly_the_earlier_writes_through_kills_and_splits,
        ),
        ("rows-around-a-key-have-it-twice", a_player_is_among_its_neighbours_exactly_once_while_scores_change),
        ("trims-delete-members-that-have-risen", the_true_top_100_survive_while_50_clients_trim),
        ("merged-ranks-choose-a-period", ranks_between_writes_read_the_period_of_the_writes),
    ];
    for (mutant, test) in tests {
        assert_caught(mutant, test);
    }
}
