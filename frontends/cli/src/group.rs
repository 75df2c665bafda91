//! Groups of commands, such as `rswarm service`.

/// Declares a group's subcommands for clap, and a function that runs the selected one.
macro_rules! group {
    ($(#[$($about:tt)*])* $group:ident { $($(#[$($meta:tt)*])* $command:ident($module:ident::$args:ident),)+ }) => {
        $(#[$($about)*])*
        #[derive(Debug, clap::Subcommand)]
        #[allow(clippy::large_enum_variant, reason = "only one value ever exists")]
        pub enum $group {
            $($(#[$($meta)*])* $command($module::$args),)+
        }

        impl $group {
            pub async fn run(self, cx: &mut crate::context::Context) -> anyhow::Result<()> {
                match self {
                    $(Self::$command(command) => command.run(cx).await,)+
                }
            }
        }
    };
}
