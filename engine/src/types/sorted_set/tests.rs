//! The replies of sorted sets.

use crate::command::testing::Console;

#[test]
fn additions_obey_their_options_and_a_refused_one_adds_nothing() {
    Console::new().script(
        r#"
        zadd z xx 1 a            => (integer) 0
        zadd z 1 a x b           => ERR value is not a valid float
        exists z                 => (integer) 0
        zadd z 1 a 2 b 3 a       => (integer) 2
        zadd z gt ch 2 a 4 b 0 c => (integer) 2
        zadd z lt incr 0 a       => (nil)
        zadd z nx gt 1 a         => ERR GT, LT, and/or NX options at the same time are not compatible
        zincrby z inf c          => (double) inf
        zincrby z -inf c         => ERR resulting score is not a number (NaN)
        zmscore z a b d          => [(double) 3, (double) 4, (nil)]
        zrevrank z a withscore   => [(integer) 2, (double) 3]
        zscan z 0 match c        => ["0", ["c", "inf"]]
        zrem z a b c d           => (integer) 3
        exists z                 => (integer) 0
        "#,
    );
}

#[test]
fn ranges_have_open_and_closed_borders_in_both_directions() {
    Console::new().script(
        r#"
        zadd z 1 a 2 b 2 c 3 d                   => (integer) 4
        zrevrange z 0 -3                         => ["d", "c"]
        zrangebyscore z (1 2                     => ["b", "c"]
        zrange z (3 -inf byscore rev limit 1 -1  => ["b", "a"]
        zrangebyscore z 1 3 limit -1 1           => []
        zcount z 3 1                             => (integer) 0
        zrevrangebylex z [c (a                   => ["c", "b"]
        zlexcount z a +                          => ERR min or max not valid string range item
        zrangestore z z 1 -1                     => (integer) 3
        zremrangebylex z - (c                    => (integer) 1
        zpopmax z 9                              => ["d", (double) 3, "c", (double) 2]
        zmpop 1 z min                            => (nil array)
        "#,
    );
}

#[test]
fn resp3_has_pairs_and_a_reply_names_the_key_of_the_client() {
    Console { is_resp3: true, ..Console::new() }.script(
        r#"
        zadd "\xff\x01z" 1 a 2 b 3 c       => (integer) 3
        zrange "\xff\x01z" 0 0 withscores  => [["a", (double) 1]]
        zpopmin "\xff\x01z"                => ["a", (double) 1]
        zpopmin "\xff\x01z" 1              => [["b", (double) 2]]
        zmpop 2 none "\xff\x01z" max       => ["z", [["c", (double) 3]]]
        "#,
    );
}

#[test]
fn sets_take_part_in_the_algebra_and_no_score_becomes_nan() {
    Console::new().script(
        r#"
        zadd z 2 a inf b                        => (integer) 2
        sadd s a c                              => (integer) 2
        zunion 2 z s weights 0 3 withscores     => ["b", (double) 0, "a", (double) 3, "c", (double) 3]
        zinter 2 z z weights 2 -1 withscores    => ["b", (double) 0, "a", (double) 2]
        zinter 2 z s aggregate count withscores => ["a", (double) 2]
        zinter 2 z s weights 2 0.5 aggregate count withscores => ["a", (double) 2.5]
        zinter 2 z s aggregate min withscores   => ["a", (double) 1]
        zintercard 2 z z limit 1                => (integer) 1
        zdiff 3 s none z                        => ["c"]
        zinterstore s 2 z none                  => (integer) 0
        exists s                                => (integer) 0
        "#,
    );
}

#[test]
fn long_cuts_take_their_ranks_and_keep_the_expiry() {
    let mut console = Console::new();
    let members: Vec<String> = (0..5000).map(|nth| format!("{nth} m{nth}")).collect();
    console.run(&format!("zadd z {}", members.join(" ")));
    console.run("expire z 9");
    let popped: Vec<String> = (3500..5000).rev().map(|nth| format!("\"m{nth}\", (double) {nth}")).collect();
    assert_eq!(console.run("zpopmax z 1500"), format!("[{}]", popped.join(", ")));
    console.script(
        r#"
        zunionstore u 2 z z        => (integer) 3500
        zremrangebyscore z 1 (3499 => (integer) 3498
        zrange z 0 -1              => ["m0", "m3499"]
        ttl z                      => (integer) 9
        zremrangebyrank u 0 -1     => (integer) 3500
        exists u                   => (integer) 0
        "#,
    );
}
