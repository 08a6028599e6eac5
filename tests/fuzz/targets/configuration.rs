//! Any text as a configuration file, and its first line also as `--set`.

#![no_main]

use quorate_config::{Config, SourceFile, Sources};

libfuzzer_sys::fuzz_target!(|text: &str| {
    let set = text.lines().next().and_then(|line| line.strip_prefix('#')).filter(|line| line.contains('='));
    let file = Some(SourceFile { path: "quorate.toml".into(), text: text.to_owned() });
    match Config::from_sources(Sources { file, env: Vec::new(), set: set.into_iter().map(str::to_owned).collect() }) {
        Ok(config) => drop((config.render(), config.warnings(), config.ring_spec())),
        Err(errors) => errors.errors().iter().for_each(|error| drop((error.to_string(), error.help()))),
    }
});
