//! Which build of the program is running, for the commands whose speed matters.

/// The warning of a binary without optimisation, such as that of `make demo`. `None` if this binary is optimised.
pub(crate) fn slowness() -> Option<&'static str> {
    cfg!(debug_assertions)
        .then_some("this binary is not optimised, and many times slower than the one that `make install` builds")
}

/// Returns one line that describes this build, for a benchmark's output. `scripts/build-fastest` sets `QUORATE_BUILD`.
pub(crate) fn description() -> &'static str {
    slowness().unwrap_or(match option_env!("QUORATE_BUILD") {
        Some("guided") => "this binary is the fastest build: guided by a profile",
        _ => "this binary is optimised; `make install GUIDED=yes` builds the fastest",
    })
}
