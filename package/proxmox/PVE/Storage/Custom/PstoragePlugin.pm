package PVE::Storage::Custom::PstoragePlugin;

# The storage type `pstorage` of Proxmox VE. Each method translates to one call of pstorage-proxmox(1).

use 5.036;

use IO::Select;
use IPC::Open3 qw(open3);
use JSON::PP qw(decode_json);
use POSIX qw(ceil);
use Symbol qw(gensym);

use PVE::INotify;
use PVE::Storage::Plugin;
use parent -norequire, 'PVE::Storage::Plugin';

our $PROGRAM = 'pstorage';

# Proxmox VE 8 has the versions 10 and 11 of the storage API, and Proxmox VE 9 starts with 12.
my $NEWEST_API = 15;
# In seconds. One slow storage delays the status of all others, and occupies a worker of the web interface.
my $STATUS_TIMEOUT = 1.5;
my $QUERY_TIMEOUT = 10;
my $CLUSTER = qr/[\w-]+/xa;
my $NAME = qr/[[:alnum:]][\w.-]*/xa;

# The storage is shared whatever its entry says. Otherwise a migration would copy each disk onto itself.
push @PVE::Storage::Plugin::SHARED_STORAGE, 'pstorage';    ## no critic (ProhibitPackageVars)

# Returns the text without its taint. Perl taints all that a statement computes after reading tainted data, so callers use the
# result in a new one.
my sub checked ($what, $text, $pattern = $NAME) {
    my $whole = qr/\A($pattern)\z/x;
    $text //= q{};
    my ($clean) = $text =~ $whole;
    return $clean // die "invalid $what '$text'\n";
}

my sub option ($name, $value, $pattern = $NAME) {
    return if !length $value;
    my $clean = checked($name, $value, $pattern);
    return "--$name=$clean";
}

# Reads the pipes to their ends, and returns their contents.
my sub drain (@pipes) {
    my $select = IO::Select->new(@pipes);
    my %text = map { $_ => q{} } @pipes;
    while ($select->count) {
        for my $pipe ($select->can_read) {
            my $count = sysread $pipe, $text{$pipe}, 1 << 16, length $text{$pipe};
            $select->remove($pipe) if !$count && (defined $count || !$!{EINTR});
        }
    }
    return @text{@pipes};
}

# Runs a command, and returns its result without taint. `$streams` may have handles for its `input` and `output`.
my sub run_with ($streams, $storeid, $scfg, @arguments) {
    my @command = (
        $PROGRAM, option(cluster => $scfg->{cluster}, $CLUSTER), 'proxmox', '--json',
        option(storage => $storeid), option(prefix => $scfg->{'pstorage-prefix'}),
        option('pve-node' => PVE::INotify::nodename()), @arguments,
    );
    local $ENV{PATH} = '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin';
    delete local @ENV{qw(IFS CDPATH ENV BASH_ENV TERM)};
    my $input = $streams->{input} ? '<&' . fileno $streams->{input} : gensym;
    my $output = $streams->{output} ? '>&' . fileno $streams->{output} : gensym;
    my $errors = gensym;
    my $pid = open3($input, $output, $errors, @command);
    my ($messages, $json) = eval { drain($errors, ref $output ? $output : ()) };
    # Proxmox VE aborts a task by dying in a signal handler. The command must not go on without the task's locks.
    my $interruption = $@;
    kill 'KILL', $pid if $interruption;
    waitpid $pid, 0;
    die $interruption if $interruption;    ## no critic (RequireCarping)
    chomp $messages;
    die(($messages || "pstorage $arguments[0] ended with wait status $?") . "\n") if $?;
    warn "$messages\n" if $messages;
    return defined $json ? decode_json(checked(result => $json, qr/.+/xs)) : undef;
}

my sub run (@arguments) {
    return run_with({}, @arguments);
}

my sub disk ($volname, $snapshot = undef) {
    return ((__PACKAGE__->parse_volname($volname))[1], option(snapshot => $snapshot));
}

my sub layout ($scfg) {
    return (
        option(replicas => $scfg->{'pstorage-replicas'}, qr/[\d:]+/xa),
        option(tier => $scfg->{'pstorage-tier'}),
        option(encoding => $scfg->{'pstorage-encoding'}, qr/[\w+]+/xa),
        option('encode-after' => $scfg->{'pstorage-encode-after'}),
        $scfg->{'pstorage-allow-less-redundancy'} ? '--allow-less-redundancy' : (),
        option('encryption-key' => $scfg->{'pstorage-encryption-key'}),
    );
}

my sub size_option ($bytes) {
    return option(size => sprintf('%.0f', ceil($bytes)), qr/\d+/xa);
}

my sub check_stream ($format, $base_snapshot, $with_snapshots) {
    die "pstorage transfers disks only as 'raw+size', without their snapshots\n"
        if $format ne 'raw+size' || defined $base_snapshot || $with_snapshots;
    return;
}

my sub check_replicas ($scfg) {
    my ($norm, $min) = split /:/x, $scfg->{'pstorage-replicas'} // 1;
    die "invalid pstorage-replicas: expected NORM[:MIN] with NORM from 1 to 15 and MIN from 1 to NORM\n"
        if $norm > 15 || ($min // 1) > $norm;
    return;
}

my sub list_disks ($storeid, $scfg, $timeout) {
    my $disks = run($storeid, $scfg, 'list', "--timeout=$timeout")->{disks};
    return map {
        { volid => "$storeid:$_->{name}", vmid => $_->{guest}, format => 'raw', size => $_->{size}, ctime => $_->{created} }
    } @{$disks};
}

# Configuration

sub api (@) {
    my $host = PVE::Storage->APIVER;
    return $host < $NEWEST_API ? $host : $NEWEST_API;
}

sub type (@) {
    return 'pstorage';
}

sub plugindata (@) {
    return {
        content => [{ images => 1, rootdir => 1 }, { images => 1, rootdir => 1 }],
        format => [{ raw => 1 }, 'raw'],
        # The host's key stays in /etc/pstorage.
        'sensitive-properties' => {},
    };
}

# All plug-ins share one namespace of properties, and a duplicate disables every storage.
sub properties (@) {
    return {
        cluster => { description => 'Name of the pstorage cluster.', type => 'string', pattern => '[A-Za-z0-9_-]+' },
        'pstorage-prefix' => {
            description => 'Start of the names of the volumes. The default is the ID of the storage.',
            type => 'string',
            pattern => '[A-Za-z0-9][A-Za-z0-9._-]*',
            maxLength => 60,
        },
        'pstorage-replicas' => {
            description => 'Replicas of new disks, and the minimum that a write needs, such as 3:2.',
            type => 'string',
            pattern => '[1-9][0-9]?(:[1-9][0-9]?)?',
        },
        'pstorage-tier' => { description => 'Storage tier of new disks.', type => 'integer', minimum => 0, maximum => 3 },
        'pstorage-encoding' => {
            description => 'Erasure coding of the quiet chunks of new disks, in data and parity shards such as 4+2.',
            type => 'string',
            pattern => '(none|([2-9]|1[0-6])\+[1-4])',
        },
        'pstorage-encode-after' => {
            description => 'Time without a write after which a chunk is encoded, such as 12h. The default is 1d.',
            type => 'string',
            pattern => '[0-9]+[smhdw]?',
        },
        'pstorage-allow-less-redundancy' => {
            description => 'Accept an encoding that survives fewer failures than the replicas.',
            type => 'boolean',
        },
        'pstorage-encryption-key' => {
            description => 'Encrypt new disks under the encryption key of this name, which every node must have.',
            type => 'string',
            pattern => '[A-Za-z0-9][A-Za-z0-9._-]{0,63}',
        },
        'pstorage-driver' => { description => 'Kernel driver of the devices.', type => 'string', enum => [qw(ublk nbd loop)] },
    };
}

sub options (@) {
    return {
        cluster => { fixed => 1 },
        'pstorage-prefix' => { fixed => 1, optional => 1 },
        map { $_ => { optional => 1 } }
            qw(pstorage-replicas pstorage-tier pstorage-encoding pstorage-encode-after pstorage-allow-less-redundancy),
            qw(pstorage-encryption-key pstorage-driver nodes disable content shared bwlimit),
    };
}

# Two storages with the same volumes would fence each other's guests, and delete their disks as unreferenced.
sub on_add_hook ($class, $storeid, $scfg, @) {
    check_replicas($scfg);
    my ($storages, $prefix) = (PVE::Storage::config()->{ids}, $scfg->{'pstorage-prefix'} // $storeid);
    for my $id (grep { $_ ne $storeid && $storages->{$_}{type} eq 'pstorage' } sort keys %{$storages}) {
        die "storage '$id' has the prefix '$prefix' already; choose another with --pstorage-prefix\n"
            if $storages->{$id}{cluster} eq $scfg->{cluster} && ($storages->{$id}{'pstorage-prefix'} // $id) eq $prefix;
    }
    return if $scfg->{disable} || $scfg->{nodes} && !$scfg->{nodes}{ PVE::INotify::nodename() };
    my @disks = list_disks($storeid, $scfg, $QUERY_TIMEOUT);
    die "there are disks with the prefix '$prefix' already, which may belong to another Proxmox VE cluster; "
        . "choose another --pstorage-prefix, or take them over with '--pstorage-prefix $prefix'\n"
        if @disks && !defined $scfg->{'pstorage-prefix'};
    return;
}

sub on_update_hook ($class, $storeid, $changes, @) {
    check_replicas($changes);
    return;
}

# Storage

sub activate_storage (@) {
    return 1;
}

sub status ($class, $storeid, $scfg, @) {
    my $space = run($storeid, $scfg, 'status', "--timeout=$STATUS_TIMEOUT");
    return (@{$space}{qw(total free used)}, 1);
}

sub list_images ($class, $storeid, $scfg, $vmid = undef, $vollist = undef, @) {
    my @disks = list_disks($storeid, $scfg, $scfg->{'pstorage-timeout'} // $QUERY_TIMEOUT);
    my %wanted = map { $_ => 1 } @{ $vollist // [] };
    return [grep { $vollist ? $wanted{ $_->{volid} } : !defined $vmid || $_->{vmid} eq $vmid } @disks];
}

# The web interface calls this one, whereas tasks call list_images and can wait for an election.
sub list_volumes ($class, $storeid, $scfg, @rest) {
    return $class->SUPER::list_volumes($storeid, { %{$scfg}, 'pstorage-timeout' => $STATUS_TIMEOUT }, @rest);
}

# Names

# A linked clone outlives its template, so its name does not mention that.
sub parse_volname ($class, $volname) {
    my ($name, $kind, $vmid) = $volname =~ /\A((vm|base)-(\d+)-[\w.-]+)\z/xa
        or die "invalid disk name '$volname': expected vm-ID-NAME or base-ID-NAME\n";
    return ('images', $name, $vmid, undef, undef, $kind eq 'base', 'raw');
}

sub path ($class, $scfg, $volname, $storeid, $snapshot = undef, @) {
    my ($type, $name, $vmid) = $class->parse_volname($volname);
    my $directory = checked(directory => $ENV{PSTORAGE_CONFIG} || '/run/pstorage', qr/.+/xs);
    my $cluster = checked(cluster => $scfg->{cluster}, $CLUSTER);
    my $prefix = checked(prefix => $scfg->{'pstorage-prefix'} // $storeid);
    my @suffix = length $snapshot ? checked(snapshot => $snapshot) : ();
    my $path = join q{@}, "$directory/proxmox/$cluster/$prefix.$name", @suffix;
    return wantarray ? ($path, $vmid, $type) : $path;
}

sub qemu_blockdev_options ($class, $scfg, $storeid, $volname, $machine = undef, $options = undef, @) {
    return { driver => 'host_device', filename => scalar $class->path($scfg, $volname, $storeid, $options->{'snapshot-name'}) };
}

# Disks

sub alloc_image ($class, $storeid, $scfg, $vmid, $format, $name, $kib, @) {
    die "pstorage has only the format 'raw', not '$format'\n" if $format ne 'raw';
    die "invalid disk name '$name': expected vm-$vmid-NAME\n" if $name && $name !~ /\Avm-\Q$vmid\E-/x;
    ($name) = disk($name || $class->find_free_diskname($storeid, $scfg, $vmid, $format));
    run($storeid, $scfg, 'create', $name, size_option($kib * 1024), layout($scfg));
    return $name;
}

sub free_image ($class, $storeid, $scfg, $volname, @) {
    run($storeid, $scfg, 'delete', disk($volname));
    return;
}

sub volume_size_info ($class, $scfg, $storeid, $volname, $timeout = undef, @) {
    my $info = run($storeid, $scfg, 'info', disk($volname), option(timeout => $timeout || $QUERY_TIMEOUT), wantarray ? '--usage' : ());
    return wantarray ? ($info->{size}, 'raw', $info->{used}, undef) : $info->{size};
}

sub volume_resize ($class, $scfg, $storeid, $volname, $bytes, $running = undef, $snapshot = undef, @) {
    die "a snapshot cannot be resized\n" if length $snapshot;
    return run($storeid, $scfg, 'resize', disk($volname), size_option($bytes))->{size};
}

sub rename_volume ($class, $scfg, $storeid, $volname, $vmid, $new_name = undef, @) {
    ($new_name) = disk($new_name || $class->find_free_diskname($storeid, $scfg, $vmid, 'raw'));
    run($storeid, $scfg, 'rename', disk($volname), $new_name);
    return "$storeid:$new_name";
}

sub create_base ($class, $storeid, $scfg, $volname, @) {
    my ($name) = disk($volname);
    $name =~ s/\Avm-/base-/x or die "'$volname' is a template already\n";
    run($storeid, $scfg, 'rename', disk($volname), $name);
    return $name;
}

sub clone_image ($class, $scfg, $storeid, $volname, $vmid, $snapshot = undef, @) {
    my ($name) = disk($class->find_free_diskname($storeid, $scfg, $vmid, 'raw'));
    run($storeid, $scfg, 'clone', disk($volname, $snapshot), $name, layout($scfg));
    return $name;
}

sub volume_has_feature ($class, $scfg, $feature, $storeid, $volname, $snapshot = undef, @) {
    my %features = (
        disk => [qw(snapshot template copy sparseinit rename)],
        template => [qw(clone copy sparseinit)],
        snapshot => [qw(snapshot clone copy)],
    );
    my $kind = ($class->parse_volname($volname))[5] ? 'template' : 'disk';
    return scalar grep { $_ eq $feature } @{ $features{ $snapshot ? 'snapshot' : $kind } };
}

# Activation

# On the target of a live migration, qemu-server names the source in the environment before it activates the disks.
sub activate_volume ($class, $storeid, $scfg, $volname, $snapshot = undef, @) {
    my @options = (option('migrated-from' => $ENV{PVE_MIGRATED_FROM}), option(driver => $scfg->{'pstorage-driver'}));
    run($storeid, $scfg, 'activate', disk($volname, $snapshot), @options);
    return 1;
}

sub deactivate_volume ($class, $storeid, $scfg, $volname, $snapshot = undef, @) {
    run($storeid, $scfg, 'deactivate', disk($volname, $snapshot));
    return 1;
}

sub map_volume ($class, $storeid, $scfg, $volname, $snapshot = undef, @) {
    $class->activate_volume($storeid, $scfg, $volname, $snapshot);
    return scalar $class->path($scfg, $volname, $storeid, $snapshot);
}

sub unmap_volume ($class, @arguments) {
    return $class->deactivate_volume(@arguments);
}

# Snapshots

sub volume_qemu_snapshot_method (@) {
    return 'storage';
}

# A container's latest writes are in the node's page cache.
sub volume_snapshot_needs_fsfreeze (@) {
    return 1;
}

sub volume_snapshot ($class, $scfg, $storeid, $volname, $snapshot, @) {
    run($storeid, $scfg, 'snapshot', disk($volname), checked(snapshot => $snapshot));
    return;
}

sub volume_snapshot_info ($class, $scfg, $storeid, $volname, @) {
    my $snapshots = run($storeid, $scfg, 'info', disk($volname))->{snapshots};
    return { map { $_->{name} => { id => $_->{id}, timestamp => $_->{created}, 'virtual-size' => $_->{size} } } @{$snapshots} };
}

# Proxmox VE asks this for all disks before it stops the guest.
sub volume_rollback_is_possible ($class, $scfg, $storeid, $volname, $snapshot, @) {
    return 1 if $class->volume_snapshot_info($scfg, $storeid, $volname)->{$snapshot};
    die "cannot roll back: '$storeid:$volname' has no snapshot '$snapshot'\n";
}

sub volume_snapshot_rollback ($class, $scfg, $storeid, $volname, $snapshot, @) {
    run($storeid, $scfg, 'rollback', disk($volname), checked(snapshot => $snapshot));
    return;
}

sub volume_snapshot_delete ($class, $scfg, $storeid, $volname, $snapshot, @) {
    # Without the snapshot's name, the command would delete the disk.
    run($storeid, $scfg, 'delete', disk($volname, checked(snapshot => $snapshot)));
    return;
}

# Transfers between nodes and storages

sub volume_import_formats ($class, $scfg, $storeid, $volname, $snapshot = undef, $base = undef, $with_snapshots = undef, @) {
    return defined $base || $with_snapshots ? () : 'raw+size';
}

sub volume_export_formats ($class, @arguments) {
    return $class->volume_import_formats(@arguments);
}

sub volume_export ($class, $scfg, $storeid, $stream, $volname, $format, $snapshot = undef, $base = undef, $with_snapshots = undef, @) {
    check_stream($format, $base, $with_snapshots);
    run_with({ output => $stream }, $storeid, $scfg, 'export', disk($volname, $snapshot));
    return;
}

sub volume_import ($class, $scfg, $storeid, $stream, $volname, $format, @rest) {
    my (undef, $base, $with_snapshots, $may_rename) = @rest;
    check_stream($format, $base, $with_snapshots);
    my (undef, $name, $vmid, undef, undef, $is_template) = $class->parse_volname($volname);
    if ($may_rename && @{ $class->list_images($storeid, $scfg, undef, ["$storeid:$name"]) }) {
        ($name) = disk($class->find_free_diskname($storeid, $scfg, $vmid, 'raw'));
        $name =~ s/\Avm-/base-/x if $is_template;
    }
    # open3 closes the descriptor that it passes on.
    open my $copy, '<&', $stream or die "cannot duplicate the stream: $!\n";    ## no critic (RequireBriefOpen)
    run_with({ input => $copy }, $storeid, $scfg, 'import', $name, layout($scfg));
    return "$storeid:$name";
}

1;
