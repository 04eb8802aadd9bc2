//! Compiles the `.proto` files with protox, so that building does not need protoc.

use prost::Message as _;
use protox::prost_reflect::{DescriptorPool, Kind};
use std::{env, error::Error, fmt::Write as _, fs, path::PathBuf};

const FILES: &[&str] = &[
    "matrixai/v1/reruns.proto",
    "matrixai/v1/inference.proto",
    "matrixai/v1/verification.proto",
    "matrixai/v1/join.proto",
    "matrixai/v1/language.proto",
    "matrixai/v1/steps.proto",
    "matrixai/v1/types.proto",
    "matrixai/v1/records.proto",
    "matrixai/v1/reserve.proto",
    "matrixai/v1/access.proto",
    "matrixai/v1/admin.proto",
    "matrixai/v1/beacon.proto",
    "matrixai/v1/blocks.proto",
    "matrixai/v1/pools.proto",
    "matrixai/v1/catalog.proto",
    "matrixai/v1/disputes.proto",
    "matrixai/v1/volumes.proto",
    "matrixai/v1/encryption.proto",
    "matrixai/v1/ledger.proto",
    "matrixai/v1/storage.proto",
    "matrixai/v1/buckets.proto",
    "matrixai/v1/referee.proto",
    "matrixai/v1/accounts.proto",
    "matrixai/v1/teams.proto",
    "matrixai/v1/market.proto",
    "matrixai/v1/power.proto",
    "matrixai/v1/jobs.proto",
    "matrixai/v1/drilling.proto",
    "matrixai/v1/artifacts.proto",
    "matrixai/v1/bundles.proto",
    "matrixai/v1/sharing.proto",
    "matrixai/v1/endorsements.proto",
    "matrixai/v1/cluster.proto",
    "matrixai/v1/witness.proto",
    "matrixai/v1/streams.proto",
    "matrixai/v1/agent.proto",
    "matrixai/v1/gradients.proto",
];
const PEER: &str = "matrixai/v1/peer.proto";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=matrixai");
    let files: Vec<&str> = FILES.iter().copied().chain([PEER]).collect();
    let descriptors = protox::compile(&files, ["."])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    fs::write(
        out.join("schemas.rs"),
        schemas(&DescriptorPool::from_file_descriptor_set(descriptors.clone())?)?,
    )?;
    let grpc = env::var_os("CARGO_FEATURE_GRPC").is_some();
    // This command is by far the largest. Unboxed, it would set the size of every `Command`.
    let submit = ".matrixai.v1.Command.kind.submit_array";
    let code = tonic_prost_build::configure().build_client(grpc).build_server(grpc).boxed(submit);
    let code = code.boxed(".matrixai.v1.TrainingSpec.language");
    let code = code.boxed(".matrixai.v1.DecoderFeatures.extensions");
    let code = code.boxed(".matrixai.v1.DeclareCapacity.features");
    let code = code.boxed(".matrixai.v1.Command.kind.write_block");
    let code = code.boxed(".matrixai.v1.Command.kind.checkpoint_reached");
    let code = code.boxed(".matrixai.v1.Command.kind.publish_listing");
    let code = code.boxed(".matrixai.v1.Command.kind.open_dispute");
    let code = code.boxed(".matrixai.v1.Assignment.task.dispute");
    code.codec_path("crate::codec::Codec").compile_fds(descriptors)?;
    Ok(())
}

/// Generates the schema table that `src/bounded.rs` uses: each message's in-memory size, and its
/// repeated and message-typed fields.
fn schemas(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let messages: Vec<_> = pool.all_messages().collect();
    let (mut table, mut impls) = (String::new(), String::new());
    for (position, message) in messages.iter().enumerate() {
        let name = message.name();
        if message.parent_message().is_some() {
            return Err(format!(
                "{name}: src/bounded.rs does not support maps or nested message definitions"
            )
            .into());
        }
        let mut fields = String::new();
        for field in message.fields() {
            let kind = match (field.kind(), field.is_list()) {
                (Kind::Message(nested), is_list) => {
                    let nested = messages
                        .iter()
                        .position(|of| *of == nested)
                        .ok_or("a field has an unknown type")?;
                    format!("{}({nested})", if is_list { "Messages" } else { "Message" })
                }
                (Kind::String | Kind::Bytes, true) => "Strings".to_owned(),
                (_, true) => "Numbers".to_owned(),
                (_, false) => continue,
            };
            write!(fields, "({}, Field::{kind}), ", field.number())?;
        }
        writeln!(
            table,
            "    Schema {{ bytes: size_of::<crate::v1::{name}>(), fields: &[{fields}] }},"
        )?;
        writeln!(
            impls,
            "impl Described for crate::v1::{name} {{ const SCHEMA: usize = {position}; }}"
        )?;
    }
    Ok(format!("static SCHEMAS: &[Schema] = &[\n{table}];\n{impls}"))
}
