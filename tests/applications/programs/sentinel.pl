#!/usr/bin/env perl
# Perl's Redis or Redis::Fast, as the argument says, which asks the nodes as Sentinels. Both use only the master.
use strict;
use warnings;
use IO::Handle;
use JSON::PP qw(decode_json encode_json);
use Module::Load qw(load);

my $library = shift;
load $library;
my @sentinels = map { "127.0.0.1:$_" } split /,/, $ENV{SENTINELS};
my $master    = $library->new(sentinels => \@sentinels, service => 'mymaster', reconnect => 30, every => 50_000);
my %functions = (write => sub { $master->rpush('written', @_) }, count => sub { $master->llen('written') });

local $SIG{PIPE} = 'IGNORE';
STDOUT->autoflush;
while (my $line = <>) {
    my ($name, @arguments) = @{ decode_json($line) };
    my $reply = eval { +{ value => 0 + $functions{$name}->(@arguments) } } // { error => "$@" };
    print encode_json($reply), "\n";
}
