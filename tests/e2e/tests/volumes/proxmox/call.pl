# Calls one method of the plug-in in taint mode, and prints its results as JSON.
# Usage: perl -T call.pl PROGRAM NODE METHOD ARGUMENTS, where ARGUMENTS is a JSON array.
use 5.036;
use JSON::PP;
use Scalar::Util qw(tainted);

my ($program, $node, $method, $arguments) = @ARGV;

# The little that the plug-in uses of Proxmox VE's libraries.
BEGIN { $INC{"PVE/$_.pm"} = 1 for qw(INotify Storage/Plugin) }
sub PVE::INotify::nodename { return $node }
sub PVE::Storage::APIVER { return $ENV{APIVER} }

sub PVE::Storage::config {
    return { ids => { local => { type => 'dir' }, slow => { type => 'pstorage', cluster => $ENV{CLUSTER} } } };
}

sub PVE::Storage::Plugin::list_volumes ($class, $id, $config, $vmid, @) {
    return $class->list_images($id, $config, $vmid);
}

sub PVE::Storage::Plugin::find_free_diskname ($class, $id, $config, $vmid, @) {
    my $taken = join ' ', map { $_->{volid} } $class->list_images($id, $config, $vmid)->@*;
    return "vm-$vmid-disk-" . (grep { $taken !~ /-disk-$_\b/ } 0 .. 99)[0];
}

use PVE::Storage::Custom::PstoragePlugin;
($PVE::Storage::Custom::PstoragePlugin::PROGRAM) = $program =~ /(.+)/;

sub is_tainted ($value) {
    return scalar grep { is_tainted($_) } ref $value eq 'HASH' ? values %$value : @$value if ref $value;
    return tainted($value);
}

my %streams = (STDIN => \*STDIN, STDOUT => \*STDOUT);
my $taint = substr $arguments, 0, 0;
my @arguments = map { ref || !defined ? $_ : $streams{$_} // $_ . $taint } decode_json($arguments)->@*;
my @results = PVE::Storage::Custom::PstoragePlugin->$method(@arguments);
# Proxmox VE passes these results to other programs. The name of the storage is as tainted as the caller made it.
die "$method has returned a tainted value\n" if is_tainted(\@results) && $method !~ /^(api|list_.*|rename_volume|volume_import)$/;
print encode_json(\@results) if $method ne 'volume_export';
