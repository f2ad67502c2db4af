//! Builds the settings: flags override the file, and the file overrides the defaults.

use std::path::{Path, PathBuf};

use quorate::internal::migration::Bridge;
use quorate::internal::start::{Discovery, Preference, read_config_file};
use quorate::internal::{http, resp};
use quorate::node::config::File;
use quorate::rendezvous;
use quorate_net::transport::Tls;

use super::Failure;
use super::arguments::Serve;

pub(crate) type Settings = File<resp::Config, http::Config>;

#[cfg(test)]
fn settings(flags: &Serve) -> Result<Settings, Failure> {
    load(flags).map(|(settings, _)| settings)
}

/// Reads the configuration file, if any, and applies the flags and the URL.
pub(crate) fn load(flags: &Serve) -> Result<(Settings, Discovery), Failure> {
    let mut settings = match &flags.config {
        Some(path) => read(path)?,
        None => Settings::default(),
    };
    apply_flags(&mut settings, flags)?;
    let preference =
        if flags.rendezvous.is_some() { Preference::Rendezvous } else { Preference::Program };
    let url = flags.fleet.as_deref().map(str::parse).transpose();
    let discovery = url.and_then(|url| Discovery::choose(&mut settings, url, preference));
    let discovery = discovery.map_err(|error| Failure::Usage(error.to_string()))?;
    let prefix =
        flags.config.as_deref().map_or(String::new(), |path| format!("{}: ", path.display()));
    settings.check().map_err(|error| Failure::Usage(format!("{prefix}{error}")))?;
    settings.cluster.read_users().map_err(|error| Failure::Usage(format!("{prefix}{error}")))?;
    let Settings { resp, http, .. } = &settings;
    resp.check().map_err(|error| Failure::Usage(format!("{prefix}{error}")))?;
    http.check().map_err(|error| Failure::Usage(format!("{prefix}{error}")))?;
    Bridge::check(&settings.bridge).map_err(|error| Failure::Usage(format!("{prefix}{error}")))?;
    Ok((settings, discovery))
}

/// Checks a configuration file as `serve` would.
pub(crate) fn check_config(path: &Path) -> Result<(), Failure> {
    load(&Serve { config: Some(path.to_owned()), ..Serve::default() }).map(|_| ())
}

fn read(path: &Path) -> Result<Settings, Failure> {
    let invalid = |reason: String| Failure::Usage(format!("{}: {reason}", path.display()));
    let text = read_config_file(path).map_err(|error| invalid(error.to_string()))?;
    let mut settings = Settings::read(&text).map_err(|error| invalid(error.to_string()))?;
    settings.cluster.locate_users(path);
    Ok(settings)
}

fn apply_flags(settings: &mut Settings, flags: &Serve) -> Result<(), Failure> {
    let Settings { cluster, node, resp, http, .. } = settings;
    if let Some(name) = &flags.name {
        let name = name.parse().map_err(|error| Failure::Usage(format!("--name: {error}")))?;
        node.name = Some(name);
    }
    if let Some(name) = &flags.rendezvous {
        cluster.id =
            name.parse().map_err(|it| Failure::of_meeting(&rendezvous::Error::Name(it)))?;
    }
    if !flags.seeds.is_empty() {
        node.seeds.clone_from(&flags.seeds);
    }
    cluster.join_only |= flags.join_only;
    node.vote &= !flags.no_vote;
    node.restore.clone_from(&flags.restore);
    if let Some(listen) = flags.listen {
        node.listen = listen;
    }
    node.advertise = flags.advertise.or(node.advertise);
    if let Some(folder) = &flags.data_dir {
        node.data_dir = Some(folder.clone());
    }
    node.host = flags.host.clone().or_else(|| node.host.take());
    if let Some(zone) = &flags.zone {
        node.zone.clone_from(zone);
    }
    if let Some(count) = flags.bootstrap_expect {
        cluster.bootstrap_expect = count;
    }
    if let Some(file) = &flags.secret_file {
        cluster.secret_file = Some(file.clone());
    }
    if let Some(listen) = flags.resp {
        (resp.enabled, resp.listen) = (true, listen);
    }
    if let Some(listen) = flags.http {
        (http.enabled, http.listen) = (true, listen);
    }
    resp.enabled &= !flags.no_resp;
    http.enabled &= !flags.no_http;
    resp.advertise_host = flags.resp_host.clone().or(resp.advertise_host.take());
    resp.unix_socket = flags.unix_socket.clone().or(resp.unix_socket.take());
    if let Some(files) = flags.tls_cert_file.as_ref().zip(flags.tls_key_file.as_ref()) {
        let tls = set_tls_files(&mut resp.tls, files);
        tls.authorities_file = flags.tls_ca_cert_file.clone().or(tls.authorities_file.take());
        if flags.https {
            set_tls_files(&mut http.tls, files);
        }
    }
    Ok(())
}

/// Overrides the certificate and key, keeping the configured client certificate settings.
fn set_tls_files<'a>(
    tls: &'a mut Option<Tls>,
    (certificate, key): (&PathBuf, &PathBuf),
) -> &'a mut Tls {
    let tls = tls.get_or_insert_with(|| Tls::new(certificate, key));
    (tls.certificate_file, tls.key_file) = (certificate.clone(), key.clone());
    tls
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn with_file(text: impl AsRef<[u8]>, flags: Serve) -> Result<Settings, Failure> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node.toml");
        std::fs::write(&path, text).unwrap();
        settings(&Serve { config: Some(path), ..flags })
    }

    #[test]
    fn flag_beats_file_and_file_beats_default() {
        let file = "node = { name = \"from-file\", listen = \"127.0.0.1:11\" }\nhttp = { enabled = false }";
        let flags = Serve { name: Some("from-flag".to_owned()), no_resp: true, ..Serve::default() };
        let settings = with_file(file, flags).unwrap();
        assert_eq!(settings.node.name.unwrap().as_str(), "from-flag");
        assert_eq!(settings.node.listen.port(), 11);
        assert_eq!((settings.http.enabled, settings.resp.enabled), (false, false));
        assert_eq!(settings.cluster.voters_target, 3);
    }

    #[test]
    fn utf_16_is_accepted_and_code_page_is_rejected() {
        let text = "\u{feff}[node]\r\nname = \"wide\"\r\n";
        let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let settings = with_file(wide, Serve::default()).unwrap();
        assert_eq!(settings.node.name.unwrap().as_str(), "wide");
        let refused = with_file(b"[node]\n# k\xf6ln\n", Serve::default());
        let Err(Failure::Usage(text)) = refused else { panic!("a code page is guessed") };
        assert!(text.contains("node.toml: it is neither UTF-8 nor UTF-16"), "{text}");
    }

    #[test]
    fn address_flag_enables_port_disabled_in_file() {
        let flags = Serve { http: Some(([127, 0, 0, 1], 0).into()), ..Serve::default() };
        assert!(with_file("http = { enabled = false }", flags).unwrap().http.enabled);
    }

    #[test]
    fn errors_are_one_line_and_name_the_cause() {
        for (file, flags, expected) in [
            ("bogus = 1", Serve::default(), "node.toml: line 1: unknown field `bogus`"),
            ("[http]\nprot = 1", Serve::default(), "node.toml: line 2: unknown field `prot`"),
            (
                "cluster = { voters_target = 2 }",
                Serve::default(),
                "cluster.voters_target of 2 is not 1, 3 or 5",
            ),
            ("", Serve { name: Some("A b".to_owned()), ..Serve::default() }, "--name: name 'A b'"),
            ("", Serve { bootstrap_expect: Some(3), ..Serve::default() }, "secret_file"),
        ] {
            let Err(Failure::Usage(text)) = with_file(file, flags) else {
                panic!("{file} is taken")
            };
            assert!(text.contains(expected) && !text.contains('\n'), "{text}");
        }
        assert!(check_config(Path::new("no/such/file.toml")).is_err());
    }

    /// Returns `table.key` for every key in the reference file, including commented-out keys.
    fn keys_of_text(text: &str) -> BTreeSet<String> {
        let mut table = String::new();
        let mut keys = BTreeSet::new();
        let mut is_list = false;
        for line in text.lines() {
            if let Some(name) = line.trim_start_matches("# ").strip_prefix("[[") {
                // Keys inside an array of tables do not appear in the defaults.
                keys.insert(name.trim_end_matches(']').to_owned());
                is_list = true;
            } else if let Some(name) = line.strip_prefix('[') {
                is_list = false;
                table = name.trim_end_matches(']').to_owned();
            } else if let Some((key, _)) = line.trim_start_matches("# ").split_once(" = ")
                && !is_list
                && key.bytes().all(|b| b.is_ascii_lowercase() || b == b'_')
            {
                keys.insert(format!("{table}.{key}"));
            }
        }
        keys
    }

    fn collect_keys(name: &str, value: &serde_json::Value, keys: &mut BTreeSet<String>) {
        let Some(inner) = value.as_object() else {
            keys.insert(name.to_owned());
            return;
        };
        for (key, value) in inner {
            let name = if name.is_empty() { key.clone() } else { format!("{name}.{key}") };
            collect_keys(&name, value, keys);
        }
    }

    #[test]
    fn reference_configuration_is_the_default_and_shows_every_key() {
        let text = include_str!("../../config/node.toml");
        assert_eq!(Settings::from_toml(text).unwrap(), Settings::default());
        let mut keys = BTreeSet::new();
        collect_keys("", &serde_json::to_value(Settings::default()).unwrap(), &mut keys);
        assert_eq!(keys_of_text(text), keys);
    }

    #[test]
    fn three_nodes_of_the_example_fit_together() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("config/three-nodes");
        let mut addresses = BTreeSet::new();
        for name in ["a", "b", "c"] {
            let file = folder.join(format!("{name}.toml"));
            let settings = settings(&Serve { config: Some(file), ..Serve::default() }).unwrap();
            assert_eq!(settings.node.name.as_ref().unwrap().as_str(), name);
            assert!(settings.node.seeds.contains(&settings.node.listen.to_string()));
            addresses.extend([settings.node.listen, settings.resp.listen, settings.http.listen]);
        }
        assert_eq!(addresses.len(), 9);
    }
}
