//! Starts, controls and migrates one QEMU process.

use crate::qmp::Monitor;
use crate::shell::{Output, Shell};
use crate::{Image, TIMEOUT};
use anyhow::{Context, Result, anyhow, bail, ensure};
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

pub const QEMU: &str = "qemu-system-x86_64";
/// The address at which the guest reaches [`Options::host_ports`].
pub const HOST_ADDRESS: &str = "10.0.2.100";

/// The emulator does not notice when a vhost-user server overwrites code that it has translated. With `init_on_alloc`, the
/// guest itself writes to each page before reusing it, which drops those translations.
pub const KERNEL_ARGUMENTS: &str = "console=ttyS0 quiet panic=-1 mitigations=off no_timer_check cryptomgr.notests nokaslr \
                                init_on_alloc=1 nosoftlockup rcupdate.rcu_cpu_stall_suppress=1";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The virtual hardware of a guest.
#[derive(Debug, Clone)]
pub struct Options {
    pub memory_mib: u64,
    pub cpus: u32,
    /// Whether other processes can map the guest's memory, as vhost-user requires.
    pub shared_memory: bool,
    /// Whether [`Image::disk`] is attached as `/dev/vda`. Otherwise the first virtio disk in `qemu_arguments` must have
    /// its content.
    pub attach_root: bool,
    /// The loopback address of `host_ports`.
    pub host_address: Ipv4Addr,
    /// TCP ports on the host, which are all that the guest can reach. It finds them at [`HOST_ADDRESS`], and through a
    /// slower relay at its own loopback addresses, for servers that announce their address.
    pub host_ports: Vec<u16>,
    pub qemu_arguments: Vec<String>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            memory_mib: 256,
            cpus: 1,
            shared_memory: false,
            attach_root: true,
            host_address: Ipv4Addr::LOCALHOST,
            host_ports: Vec::new(),
            qemu_arguments: Vec::new(),
        }
    }
}

/// A running guest. Dropping it kills QEMU.
pub struct Machine {
    process: Process,
    monitor: Monitor,
    shell: Shell,
}

struct Process {
    child: Child,
    /// The path of the sockets and logs, without the extension.
    files: PathBuf,
}

impl Machine {
    /// Boots a guest, and waits until it accepts commands.
    pub fn start(image: &Image, options: &Options) -> Result<Machine> {
        Machine::start_with(Command::new(QEMU), image, options)
    }

    /// Like [`Self::start`], with a command for [`QEMU`] that the caller has prepared, for example to enter a namespace.
    pub fn start_with(qemu: Command, image: &Image, options: &Options) -> Result<Machine> {
        let mut machine = Machine::launch(qemu, image, options, 0)?;
        machine.shell.receive(TIMEOUT).map_err(|e| machine.process.explain(e.context("the guest did not boot")))?;
        if !options.host_ports.is_empty() {
            let mut script =
                "modprobe virtio_net; ip address add 10.0.2.15/24 dev eth0; ip link set eth0 up\n".to_owned();
            for port in &options.host_ports {
                script += &format!("nc -ll -p {port} -e nc {HOST_ADDRESS} {port} &\n");
                script += &format!("until netstat -ltn | grep -q ':{port} '; do sleep 0.1; done\n");
            }
            machine.run_ok(&script, TIMEOUT)?;
        }
        Ok(machine)
    }

    /// Starts a second QEMU that waits at `uri` for this guest to migrate to it. `options` must describe the same hardware.
    pub fn start_destination(&self, mut qemu: Command, image: &Image, options: &Options, uri: &str) -> Result<Machine> {
        qemu.args(["-incoming", uri]);
        Machine::launch(qemu, image, options, self.shell.last_id)
    }

    /// Live-migrates the guest to a new QEMU process, and ends the old one. Connections to [`Options::host_ports`] break.
    pub fn migrate(&mut self, image: &Image, options: &Options) -> Result<()> {
        let uri = format!("unix:{}", self.process.files.with_extension("migration").display());
        let destination = self.start_destination(Command::new(QEMU), image, options, &uri)?;
        self.qmp("migrate", &format!(r#"{{"uri": {uri:?}}}"#))?;
        let started = Instant::now();
        loop {
            let state = self.qmp("query-migrate", "{}")?;
            if state.contains(r#""status": "completed""#) {
                break;
            }
            if state.contains(r#""status": "failed""#) || started.elapsed() > TIMEOUT {
                return Err(destination.process.explain(anyhow!("the migration failed or timed out: {state}")));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        std::mem::replace(self, destination).quit()?;
        self.run_ok("true", TIMEOUT).map(drop)
    }

    /// Runs a script with `sh -e` in the guest. Processes that it starts in the background keep running.
    pub fn run(&mut self, script: &str, timeout: Duration) -> Result<Output> {
        let output = self.shell.send(script).and_then(|()| self.shell.receive(timeout));
        output.map_err(|e| self.process.explain(e.context(format!("failed to run `{script}`"))))
    }

    /// Runs a script that must succeed, and returns its trimmed output.
    pub fn run_ok(&mut self, script: &str, timeout: Duration) -> Result<String> {
        match self.run(script, timeout)? {
            Output { status: 0, text } => Ok(text.trim().to_owned()),
            Output { status, text } => Err(self.process.explain(anyhow!("`{script}` exited with {status}: {text}"))),
        }
    }

    /// Executes a QMP command. The arguments and the returned value are JSON.
    pub fn qmp(&mut self, command: &str, arguments: &str) -> Result<String> {
        self.monitor.execute(command, arguments).map_err(|e| self.process.explain(e))
    }

    /// The process that was started, which is QEMU unless another program runs it.
    pub fn pid(&self) -> u32 {
        self.process.child.id()
    }

    /// What QEMU and the guest's console have printed.
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// Kills the guest's processes, leaves its root file system clean, and waits for QEMU to exit.
    pub fn power_off(self) -> Result<()> {
        self.exit_after("sync; kill -9 -1 || true; mount -o remount,ro / || true; poweroff -f")
    }

    /// Runs a script that powers the guest off or reboots it, and waits for QEMU to exit.
    pub fn exit_after(mut self, script: &str) -> Result<()> {
        self.shell.send(script)?;
        self.wait_for_exit()
    }

    /// Ends QEMU without telling the guest. Unlike dropping, this also reaches a QEMU that another program has started.
    pub fn quit(mut self) -> Result<()> {
        // QEMU may exit before it replies.
        let _ = self.monitor.execute("quit", "{}");
        self.wait_for_exit()
    }

    fn wait_for_exit(&mut self) -> Result<()> {
        let started = Instant::now();
        while self.process.child.try_wait()?.is_none() {
            ensure!(started.elapsed() < TIMEOUT, "QEMU did not exit: {}", self.log());
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn launch(mut qemu: Command, image: &Image, options: &Options, last_id: u64) -> Result<Machine> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let files = image.dir.join(format!("qemu{}", COUNT.fetch_add(1, Ordering::Relaxed)));
        add_hardware(&mut qemu, image, options);
        let stem = escape(&files);
        qemu.args(["-chardev", &format!("file,id=console,path={stem}.console"), "-serial", "chardev:console"]);
        // QEMU waits for this connection, so that the guest's first reply is not lost.
        qemu.args(["-chardev", &format!("socket,id=shell,path={stem}.shell,server=on"), "-serial", "chardev:shell"]);
        qemu.args(["-qmp", &format!("unix:{stem}.qmp,server=on,wait=off")]);
        let log = fs::File::create(files.with_extension("log"))?;
        let child = qemu.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        let child = child.with_context(|| format!("failed to start `{QEMU}`; install the package qemu-system-x86"))?;
        let mut process = Process { child, files };
        let shell = Shell::new(process.connect("shell")?, last_id);
        let monitor = Monitor::new(process.connect("qmp")?).map_err(|e| process.explain(e))?;
        Ok(Machine { process, monitor, shell })
    }
}

fn add_hardware(qemu: &mut Command, image: &Image, options: &Options) {
    qemu.args("-accel tcg -cpu qemu64,+rdrand -nodefaults -display none -no-reboot".split(' '));
    // For a multiple of 256 KiB, QEMU 7.2 uses a fast path for dirty page tracking that misses writes by an emulated CPU,
    // so a migrated guest may arrive with stale memory.
    let memory = format!("{}k", options.memory_mib * 1024 + 8);
    qemu.args(["-m", &memory, "-smp", &options.cpus.to_string()]);
    if options.shared_memory {
        qemu.args(["-object", &format!("memory-backend-memfd,id=memory,size={memory},share=on")]);
        qemu.args(["-machine", "memory-backend=memory"]);
    }
    qemu.arg("-kernel").arg(image.kernel()).arg("-initrd").arg(image.initrd());
    qemu.args(["-append", KERNEL_ARGUMENTS]);
    if options.attach_root {
        qemu.args(["-drive", &format!("id=root,if=none,format=raw,cache=unsafe,file={}", escape(&image.disk()))]);
        qemu.args(["-device", "virtio-blk-pci,drive=root"]);
    }
    if !options.host_ports.is_empty() {
        let (relay, address) = (escape(&image.cache.join("busybox")), options.host_address);
        // QEMU would pass the relay's error messages on to the guest, as if the server had sent them.
        let relay = format!(r#"sh -c 'exec "$0" "$@" 2>/dev/null' '{relay}' nc {address}"#);
        let forward = |port| format!(",guestfwd=tcp:{HOST_ADDRESS}:{port}-cmd:{relay} {port}");
        let forwards: String = options.host_ports.iter().map(forward).collect();
        qemu.args(["-netdev", &format!("user,id=net,restrict=on,ipv6=off{forwards}")]);
        qemu.args(["-device", "virtio-net-pci,netdev=net,romfile="]);
    }
    qemu.args(&options.qemu_arguments);
}

/// Returns a path as the value of a QEMU option.
fn escape(path: &Path) -> String {
    path.display().to_string().replace(',', ",,")
}

impl Process {
    fn connect(&mut self, socket: &str) -> Result<UnixStream> {
        let started = Instant::now();
        loop {
            if let Ok(stream) = UnixStream::connect(self.files.with_extension(socket)) {
                return Ok(stream);
            }
            if self.child.try_wait()?.is_some() || started.elapsed() > TIMEOUT {
                bail!("QEMU did not start: {}", self.log());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn log(&self) -> String {
        let read = |extension| fs::read(self.files.with_extension(extension)).unwrap_or_default();
        String::from_utf8_lossy(&[read("log"), read("console")].concat()).into_owned()
    }

    fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        anyhow!("{error:#}\nQEMU and the guest's console printed:\n{}", self.log())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
