//! The replies of geo commands. The numbers are those of Valkey.

use crate::command::testing::Console;

fn sicily() -> Console {
    let mut console = Console::new();
    console.script("geoadd g 13.361389 38.115556 P 15.087269 37.502669 C 0.00001 1 Z => (integer) 3");
    console
}

#[test]
fn positions_become_scores_and_come_back() {
    sicily().script(
        r#"
        zscore g P            => (double) 3479099956230698
        geoadd g 1 1 x 1 86 y => ERR invalid longitude,latitude pair 1.000000,86.000000
        geopos g Z x          => [["0.00000804662704468", "0.99999945914297683"], (nil array)]
        geohash g P x         => ["sqc8b49rny0", (nil)]
        geodist g P C km      => "166.2742"
        "#,
    );
}

#[test]
fn searches_find_order_limit_and_store() {
    sicily().script(
        r#"
        georadius g 15 37 200 km                            => ["P", "C"]
        georadius g 15 37 200 km count 1 withdist           => [["C", "56.4413"]]
        georadius g 15 37 200 km count 1 any                => ["P"]
        georadiusbymember_ro g C inf m desc                 => ["Z", "P", "C"]
        georadiusbymember g x 1 m                           => ERR member x does not exist
        geosearch g fromlonlat 15 37 bybox 400 200 km       => ["C"]
        geosearch g bypolygon 3 12 36 17 36 14 42 withdist  => [["P", "86604.8078"], ["C", "86995.2788"]]
        geosearch g bypolygon 3 12 36 17 36 17 42           => ["C"]
        georadius_ro g 15 37 200 km store t                 => ERR syntax error
        georadius g 15 37 200 km storedist t                => (integer) 2
        zrangebyscore t 56 57                               => ["C"]
        geosearchstore t none frommember P byradius 1 m     => (integer) 0
        exists t                                            => (integer) 0
        "#,
    );
}
