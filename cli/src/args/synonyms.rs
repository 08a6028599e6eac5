//! Command synonyms: what other stores and shells call Quorate's commands.

/// The usage of the command that does what `word` does elsewhere.
pub(crate) fn synonym_of(word: &str) -> Option<&'static str> {
    Some(match word.to_ascii_lowercase().as_str() {
        "set" | "insert" | "write" | "store" => "put KEY VALUE",
        "read" | "fetch" | "select" | "exists" => "get KEY",
        "delete" | "remove" | "rm" | "unlink" => "del KEY",
        "mset" => "mput KEY VALUE KEY VALUE",
        "setnx" => "cas KEY --expect absent --set VALUE",
        "incrby" | "inc" | "add" => "incr KEY NUMBER",
        "decr" | "decrby" => "incr KEY -1",
        "setex" | "psetex" => "put KEY VALUE --ttl TIME",
        "pexpire" => "expire KEY TIME",
        "pttl" => "ttl KEY",
        "hset" | "hget" | "hgetall" => "call HSET KEY FIELD VALUE",
        "sadd" | "smembers" => "call SADD KEY MEMBER",
        "zadd" | "zrange" => "call ZADD KEY SCORE MEMBER",
        "lpush" | "rpush" | "lrange" => "call RPUSH KEY VALUE",
        "info" | "ping" | "cluster" | "nodes" => "status",
        _ => return None,
    })
}
