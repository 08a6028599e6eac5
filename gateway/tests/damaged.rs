//! Mutation fuzzing: each parser gets damaged copies of the seeds of its fuzz target.

use std::path::Path;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// What parsers stumble over.
const PIECES: [&str; 12] = ["\r\n", "\n", "*", "$", "-1", "0", "9223372036854775807", "\"", "\\", "%", "[", "e"];

fn damage(input: &mut Vec<u8>, random: &mut SmallRng) {
    let from = random.random_range(0..=input.len());
    let to = (from + random.random_range(0..3)).min(input.len());
    let piece = match random.random_range(0..4) {
        0 => Vec::new(),
        1 => vec![random.random()],
        2 => PIECES.choose(random).expect("there are some").as_bytes().to_vec(),
        _ => input[random.random_range(0..=from)..from].to_vec(),
    };
    input.splice(from..to, piece);
}

/// `read` says how much of an input was well formed.
fn survives(target: &str, inputs: usize, read: fn(&[u8]) -> usize) {
    let files =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fuzz/seeds").join(target).read_dir().expect("seeds");
    let mut seeds: Vec<_> = files.map(|file| std::fs::read(file.expect("a file").path()).expect("readable")).collect();
    seeds.sort();
    let whole: Vec<_> = seeds.iter().map(|seed| read(seed)).collect();
    let (mut random, mut noticed) = (SmallRng::seed_from_u64(1), 0);
    for (seed, whole) in seeds.iter().zip(whole).cycle().take(inputs) {
        let mut input = seed.clone();
        (0..random.random_range(1..4)).for_each(|_| damage(&mut input, &mut random));
        let good = std::panic::catch_unwind(|| read(&input)).unwrap_or_else(|_| panic!("{}", input.escape_ascii()));
        noticed += usize::from(good < whole);
    }
    assert!((inputs / 4..inputs - inputs / 100).contains(&noticed), "some damage is noticed, some is not: {noticed}");
}

#[test]
fn damaged_redis_frames_break_nothing() {
    survives("redis", 20_000, quorate_gateway::run_any_commands);
}

#[test]
fn damaged_http_requests_break_nothing() {
    survives("http", 20_000, quorate_gateway::read_any_request);
}

#[test]
#[ignore = "takes a minute; `make test-long` runs it"]
fn a_million_damaged_redis_frames_break_nothing() {
    survives("redis", 1_000_000, quorate_gateway::run_any_commands);
}

#[test]
#[ignore = "takes a minute; `make test-long` runs it"]
fn a_million_damaged_http_requests_break_nothing() {
    survives("http", 1_000_000, quorate_gateway::read_any_request);
}
