//! Tells `quorate bench` which build it is. Only the profile `dist` optimises this crate fully.

fn main() {
    println!("cargo::rerun-if-env-changed=QUORATE_BUILD");
    if std::env::var_os("QUORATE_BUILD").is_none() && std::env::var("OPT_LEVEL").is_ok_and(|level| level == "3") {
        println!("cargo::rustc-env=QUORATE_BUILD=dist");
    }
}
