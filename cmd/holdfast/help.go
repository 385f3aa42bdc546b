package main

import (
	"context"
	"io"
)

const helpGeneral = `holdfast looks at locks of package holdfast on Redis, and runs commands under them.

  holdfast ls [PATTERN]               locks that are held
  holdfast inspect KEY                one lock, with its holder and waiters
  holdfast break KEY --owner VALUE    takes a lock away from its holder
  holdfast run KEY -- COMMAND ...     runs a command while it holds the lock
  holdfast jobs [KEY...]              scheduled jobs: their latest success, and who runs them
  holdfast forget KEY                 deletes the record of a job's latest success
  holdfast lead KEY -- COMMAND ...    runs a command whenever this host is the leader
  holdfast leader KEY                 who leads
  holdfast deadlocks                  holders that wait for each other
  holdfast doctor                     is this server fit for locks?
  holdfast watch KEY|PATTERN          shows locks as they change
  holdfast help [COMMAND]             more about each
  holdfast version

` + helpCommon + `
` + helpExit

const helpCommon = `Flags of all commands, before or after the operand:
  --url URL        the server; default $REDIS_URL, else redis://localhost:6379/0.
                   redis://user:password@host:port/db   rediss://...  with TLS   or host:port alone
                   redis+sentinel://host:port,host:port/MASTER   rediss+sentinel://...
                     ?sentinel_username= and ?sentinel_password= are for the Sentinels
                   redis+cluster://host:port,host:port  rediss+cluster://...
                   unix://user:password@/path?db=0
                   Again for more servers: run and lead take the lock on a majority
                   of them (package redlock), the others ask one after the other.
                   In $REDIS_URL a password is not seen in the list of processes.
  --prefix P       what the services give to WithPrefix; keys are shown without it
  --json           one JSON object per line, with the fields named in the help of a command;
                   times are in ms, a field that has no value is left out; where "key" or "owner"
                   is not UTF-8, it is whole only in a field more, key_base64 or owner_base64
  --timeout D      how long an answer may take; default 5s
Operands that begin with - go behind -- (but for run and lead, where the command is behind it).
Colours are used on a terminal only, and not if NO_COLOR is set.
`

const helpExit = `Exit codes:
  0   fine
  1   it has failed, doctor has found something bad, nobody leads, or a job is overdue
  2   wrong usage
  69  the service is unavailable: nothing could be learned
  70  run: the lock was lost
  75  run: the lock was not acquired; --conflict-exit-code sets another
  126, 127  run, lead: the command cannot be run, or was not found
  else  run, lead: the exit status of its command, 128+n if signal n has ended it
        (SIGINT then ends holdfast, too, for which shells show 130)
`

const helpLs = `holdfast ls [PATTERN]

Lists the locks that are held and whose keys match a pattern of Redis ("order:*", quoted for the
shell). Without a pattern it needs --prefix. It goes through all keys of the server by SCAN.
Of several holders it shows the one whose lease ends first, and counts the rest: web-1 +2 (shared).

--json: server, key, held, holder, owner, ttl_ms (none: no expiry). Unless the lock is exclusive also
shared, or limit (the smallest) and places (those taken), and holders: a list of holder, owner, ttl_ms,
limit, slots, token, since, host, pid, labels
`

const helpInspect = `holdfast inspect KEY

Shows who holds a lock, for how long yet, the latest fencing token, and who waits, the next first,
with the locks that those hold meanwhile. Holders with WithInspect or WithLabels, and those of
"holdfast run" on one server, also tell since when, on which host and by which process.
Readers and holders of places get a line each, and the waiters show which kind of lock they want.

--json: as ls, with token, since (RFC 3339), host, pid, labels (an object), and waiters: a list of
holder, owner, waits_ms, holds (a list of keys), shared, limit, places
`

const helpBreak = `holdfast break KEY --owner VALUE

Takes a lock away from its holder and gives it to the first waiter. VALUE is the OWNER that
inspect shows, all of it, so that it cannot hit somebody else who has got the lock meanwhile (then:
exit code 1). The holder hears of it at once; of a majority, or if it may not subscribe, with its next renewal.
What it writes until then only a fencing token can stop. Other readers, or holders of other places, stay.

--json: server, key, owner, broken
`

const helpRun = `holdfast run KEY... [flags] -- COMMAND ...

Waits for the lock, runs the command while it holds and renews it, and releases it when the command
has ended (not what that has left running). stdin, stdout and stderr are the command's. Signals are
passed on to it. Its exit status is returned. Several keys are taken all or none, in an order that
cannot deadlock.

  --ttl D          length of the lease, default 30s: how long the lock stays if this host dies
  --wait D         how long to wait; 0: one try; default: for ever. No lock: exit code 75
  --grace D        see below; default 5s, or a third of the TTL if that is shorter
  --limit N        one of at most N places, 1 to 1000, in place of an exclusive lock
  --shared         as a reader: beside other readers, while nobody has the exclusive lock
  --cron EXPR      for a cron job on many hosts: runs once for each planned time of EXPR, which has the five
                   fields of crontab or is a name such as @daily. A call is for the latest planned time by the
                   server's clock, or one at most 30s ahead. Exit code 75 if that has ended with 0, or the job
                   is running. It waits, for the lock or the server, only with --wait. Planned times that
                   are missed, or skipped because the lock is held, are reported on stderr, also with --quiet
  --tz ZONE        the time zone of --cron, such as Europe/Berlin; default: that of this host
  --tick D         in place of --cron: runs once for the multiple of D (in UTC) that is nearest
                   by the server's clock, under the lock KEY:tick:TIME. Exit code 75 at once if that tick
                   is running or has ended with 0. Runs of different ticks may overlap. Do not start it
                   halfway between two ticks, as at 12:00 UTC with 24h. --wait waits only for the server
  --min-hold D     how long the lock stays at least, also when the command has ended:
                   --limit 20 --min-hold 1m is 20 a minute
  --conflict-exit-code N  in place of 75, for a command that may end with 75 itself (as flock has it)
  --quiet          says nothing when somebody else has the lock, or cron would send that by mail
  --holder NAME    what others see as the holder; default: host, process number, four hex digits
  --label K=V      for inspect, with the host and the process; again for more. Not for a majority
  --fence          a fencing token with the lock, which also grows when the server has lost its data.
                   On one server its counter ends after a week without a grant: services with an older
                   holdfast that take the lock need fencing.ClockFloor, or would then begin with 1
  --durable        for a majority: its servers forget nothing in a restart
                   (appendonly yes, appendfsync always)
  --longest-ttl D  for a majority: the longest TTL that anybody uses on its servers

The command finds in its environment HOLDFAST_KEY, HOLDFAST_OWNER, with --limit HOLDFAST_SLOT (0 to N-1),
and with --fence HOLDFAST_TOKEN: for resources that refuse older tokens. They tell of the first key; with
several there are also HOLDFAST_KEY_1, HOLDFAST_TOKEN_2 and so on, in the order given.
With --cron and --tick, HOLDFAST_TICK is the planned time (RFC 3339, in UTC).

If the lock is lost, the command and all that it has started get SIGTERM, and after the grace
SIGKILL; the exit code is 70. Processes that this user may not end are named. (On other systems than
Linux: all in its process group, and on a terminal the command alone.) A lock that cannot be renewed
is given up that long before its lease ends, if the grace is at most half of the TTL: then the
command has ended before somebody else can have the lock. (One that was broken or deleted is
somebody else's at once.)

On Linux a process called "hold-guard" does the same if holdfast itself is killed, as for lack of memory.
Only root can end what has changed its user: with sudo, su or gosu in the command, start holdfast itself
as root ("sudo holdfast run KEY -- sudo -u app job").
Under systemd set KillMode=mixed: else the command gets each signal from systemd, and again from holdfast.

On a terminal the command can ask for a password, Ctrl-C ends it and the script around it, Ctrl-Z
suspends it, with all that it has started. But a suspended holder renews nothing: if it goes on after
its lease has ended, the lock is lost. A signal to the whole job (kill %1, timeout, a closing terminal)
reaches the command more than once there; SIGINT or SIGQUIT to holdfast alone, in the foreground, does
not reach it.
--json changes nothing.
`

const helpJobs = `holdfast jobs [KEY...]

Lists scheduled jobs, those of "run --cron" and "run --tick" and those of services: the latest planned time
that has succeeded, how long ago that is by the server's clock, and who runs the job now. Without a KEY it
lists all below --prefix. It goes through all keys of the server by SCAN. The servers of a majority are
reported one by one; to monitor a majority as a whole, use Locker.Jobs from Go.

  --max-age D      for a monitor: exit code 1 if a job has no success within D of now, or if there is no job.
                   Give the keys: a job that has never succeeded, or whose record has expired, is not
                   listed otherwise. Records of --tick expire after a day, or its period

--json: server, key, last_tick (RFC 3339), age_ms (negative: in the future), holder, overdue
`

const helpForget = `holdfast forget KEY

Deletes the record of a job's latest success, such as one that a wrong clock has put into the future.
The next call runs the job, even if its planned time has succeeded. For a majority give all its servers.

--json: server, key
`

const helpLead = `holdfast lead KEY [flags] -- COMMAND ...

Stands for election, and runs the command whenever it has won. If the lead is lost, the command is
ended as by run, and holdfast campaigns again. If the command fails, another host takes over, and this one
campaigns again after a pause that grows to 30s. What the command leaves running is ended before that.

holdfast ends, with the command's exit status, when that ends with 0, by SIGHUP, or after holdfast has
passed SIGTERM, SIGINT or SIGQUIT on to it. While it does not lead, all four signals end it.

  --announce TEXT  what "holdfast leader" shows, such as this host's address
  --ttl, --grace, --holder, --label, --durable, --longest-ttl: see "holdfast help run"

The command finds HOLDFAST_KEY, HOLDFAST_OWNER and its term, HOLDFAST_TOKEN, in its environment.
`

const helpLeader = `holdfast leader KEY

Shows who leads, in which term, and what it has announced. Exit code 1 if nobody does. The rights of
a service are enough.

--json: server, key, held, holder, owner, term, announcement
`

const helpDoctor = `holdfast doctor

Looks at what matters for locks on a server: version, role, memory policy, persistence, replicas,
clock, and whether this user may do what locks do below --prefix. It takes a lock with a name of its
own and gives it back. It also finds an address that leads to several servers, a proxy that spreads
keys over servers, and Active-Active replication. Exit code 1 if something is bad; a warning is not.

  --fence          what fencing tokens need is then bad where it is missing

--json: server, check, level ("ok", "warning", "bad"), text
`

const helpDeadlocks = `holdfast deadlocks

Shows the cycles of waits that stand now: each flow holds a lock and waits for that of the next, the
last for that of the first. Services end them by themselves within seconds, see WithDeadlockAfter;
one that stays needs you: end one of the processes, or break one of the locks with its OWNER.
It goes through all keys of the server by SCAN.

--json: server, cycle: a list of holder, owner, key, waits_for, since (with WithInspect) and waits_since,
both RFC 3339; one line for each cycle
`

const helpWatch = `holdfast watch KEY|PATTERN

Shows, until Ctrl-C, who holds the locks, what is left of their leases (the bar: of the most that
was seen), and how many wait. On a terminal it draws a table; else it writes one line for each
change: of the holders, or of the number of waiters. What begins and ends between two looks
is not seen. It asks for each lock each time: do not watch thousands.

  --every D        time between looks, default 1s

--json: as ls, with time (RFC 3339) and waiters (their number); one line for each change
`

const helpVersion = `holdfast version

--json: version, revision, go, os, arch
`

// help writes the help of a command, or in general.
func (i *invocation) help(c *command) error {
	text := helpGeneral
	if c != nil {
		text = map[string]string{
			"ls": helpLs, "inspect": helpInspect, "break": helpBreak, "run": helpRun, "doctor": helpDoctor,
			"deadlocks": helpDeadlocks, "watch": helpWatch, "version": helpVersion, "lead": helpLead, "leader": helpLeader,
			"jobs": helpJobs, "forget": helpForget,
		}[c.name] + "\n" + helpCommon + "\n" + helpExit
	}
	if c != nil && c.name == "help" {
		text = helpGeneral
	}
	_, err := io.WriteString(i.stdout, text)
	return err
}

// helpFor is the command help.
func helpFor(_ context.Context, i *invocation) error {
	if len(i.operands) == 0 {
		return i.help(nil)
	}
	c := commandOf(i.operands[0])
	if c == nil {
		return usage("help: there is no command %q", i.operands[0])
	}
	return i.help(c)
}
