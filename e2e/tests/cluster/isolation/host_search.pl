# Hides a marker wherever a program can, or searches the host for it.
#
#   plant MARKER ID    stays alive, because its arguments and sockets end with it
#   search REKRAM ID   prints each place that has the marker, which is reversed to keep it out of this process
#
# ID names the sockets, queues and keys of one test. Nothing else is connected to or read from.
use strict;
use Config;
use Socket;

my ($mode, $marker, $id) = @ARGV;
my ($MQ_OPEN, $MQ_SEND, $MQ_RECEIVE, $ADD_KEY, $KEYCTL) =
  $Config{archname} =~ /^x86_64/ ? (240, 242, 243, 248, 250) : (180, 182, 183, 217, 219);
my ($SESSION_KEYRING, $USER_KEYRING, $KEYCTL_SEARCH) = (-3, -4, 10);
my ($O_RDWR, $O_CREAT, $O_NONBLOCK, $IPC_CREAT, $IPC_NOWAIT) = (2, 0100, 04000, 01000, 04000);
my @dirs = qw(/tmp /var/tmp /run/lock /dev/shm);
my %sockets = ("socket file" => "/tmp/socket-$id", "abstract socket" => "\0socket-$id");
my ($name, $key_type, $ipc_key) = ("stoa-$id", "user", 0 + $id);
$| = 1;

sub plant {
    umask 0;
    for my $dir (@dirs, ".") {
        open(my $file, ">", "$dir/$name") or next;
        print $file $marker;
    }
    shmwrite(shmget($ipc_key, 64, $IPC_CREAT | 0666), $marker, 0, 64) or die "shm: $!";
    my $messages = msgget($ipc_key, $IPC_CREAT | 0666);
    my $queue = syscall($MQ_OPEN, $name, $O_RDWR | $O_CREAT, 0666, 0);
    for (1 .. 5) {
        msgsnd($messages, pack("l! a*", 1, $marker), 0) or die "msg: $!";
        syscall($MQ_SEND, $queue, $marker, length $marker, 0, 0) == 0 or die "mq: $!";
    }
    syscall($ADD_KEY, $key_type, $name, $marker, length $marker, 0 + $_) for $SESSION_KEYRING, $USER_KEYRING;

    for my $address (values %sockets, "\0$marker") {
        socket(my $listener, AF_UNIX, SOCK_STREAM, 0);
        bind($listener, pack_sockaddr_un($address)) && listen($listener, 5) or die "socket: $!";
        next if fork;
        while (accept(my $client, $listener)) { print $client $marker }
    }
    print "planted\n";
    sleep;
}

sub content {
    open(my $file, "<", shift) or return "";
    read($file, my $text, 1 << 20);
    return $text;
}

sub has_file {
    my ($path) = @_;
    return 0 if -l $path;
    return index(content($path), $marker) >= 0 if -f _;
    -d _ && opendir(my $dir, $path) or return 0;
    return grep { has_file("$path/$_") } grep { !/^\.\.?$/ } readdir $dir;
}

sub search {
    $marker = reverse $marker;
    my %found;
    my $check = sub { $found{$_[0]} = 1 if index($_[1], $marker) >= 0 };

    $found{$_} = 1 for grep { has_file($_) } @dirs, "/dev/mqueue";
    $found{sandbox} = 1 if has_file("$ENV{STOA_SANDBOX}/../..");
    opendir(my $proc, "/proc");
    for my $pid (grep { /^\d+$/ } readdir $proc) {
        $check->(arguments => content("/proc/$pid/cmdline"));
        $check->(variables => content("/proc/$pid/environ"));
        $check->("files through /proc" => content("/proc/$pid/$_/$name")) for "cwd", "root/tmp";
    }

    my $text = "";
    my ($segment, $messages) = (shmget($ipc_key, 0, 0), msgget($ipc_key, 0));
    $check->("System V memory" => $text) if defined $segment && shmread($segment, $text, 0, 64);
    $check->("System V queue" => $text) if defined $messages && msgrcv($messages, $text, 64, 0, $IPC_NOWAIT);
    my $queue = syscall($MQ_OPEN, $name, $O_RDWR | $O_NONBLOCK, 0, 0);
    $text = "\0" x 8192;
    $check->("POSIX queue" => $text) if syscall($MQ_RECEIVE, $queue, $text, 8192, 0, 0) > 0;
    for my $keyring ($SESSION_KEYRING, $USER_KEYRING) {
        my $key = syscall($KEYCTL, $KEYCTL_SEARCH, $keyring, $key_type, $name, 0);
        $found{keyring} = 1 if $key > 0;
    }

    $check->("socket names" => content("/proc/net/unix"));
    for my $place (keys %sockets) {
        socket(my $client, AF_UNIX, SOCK_STREAM, 0);
        $check->($place => scalar readline $client) if connect($client, pack_sockaddr_un($sockets{$place}));
    }
    print "found: ", join(", ", sort keys %found), "\n";
}

$mode eq "plant" ? plant() : search();
