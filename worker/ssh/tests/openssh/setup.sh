# Writes the keys and the configuration of the client and of both servers into $ROOT.
set -eu
ssh-keygen -q -t ed25519 -N '' -f host_key
ssh-keygen -q -t ed25519 -N '' -f user_key
printf 'box %s\n' "$(cat host_key.pub)" "$OWN_KEY" > known_hosts
touch empty

cat > passwd <<END
root:*:0:0::$ROOT/home:/bin/bash
other:*:1234:1234::$ROOT/other:/bin/sh
sshd:*:100:65534::/run/sshd:/bin/false
END

cat > sshd_config <<END
HostKey $ROOT/host_key
AuthorizedKeysFile $ROOT/user_key.pub
StrictModes no
PrintMotd no
PrintLastLog no
AcceptEnv *
AllowAgentForwarding no
Subsystem sftp internal-sftp
END

cat > config <<END
Host box
  User root
  ProxyCommand unshare --mount sh $ROOT/serve
  IdentityFile $ROOT/user_key
  UserKnownHostsFile $ROOT/known_hosts
  UpdateHostKeys no
  BatchMode yes
END

# The machine's login records and shell profile stay out of the sessions.
cat > serve <<END
set -e
mount --bind $ROOT/passwd /etc/passwd
mount --bind $ROOT/empty /etc/profile
mount -t tmpfs tmpfs /var/log
mount -t tmpfs tmpfs /run
mkdir /run/sshd
umask 022
cd $ROOT/home
[ \$SERVER = Own ] || exec $(command -v sshd) -i -f $ROOT/sshd_config -E $ROOT/sshd.log
$OWN_SERVER
END

mkdir bin
for name in ssh scp sftp; do
    printf '#!/bin/sh\nexec %s -F %s/config "$@"\n' "$(command -v $name)" "$ROOT" > "bin/$name"
    chmod +x "bin/$name"
done

cat > functions <<'END'
# Runs each argument as a command of sftp. A command that starts with "-" may fail.
batch() { printf '%s\n' "$@" | sftp -b - box; }
# Opens a shared connection with the given options, which `shared` uses until the case ends.
share() { ssh -S ../control -MNf "$@" box && trap 'shared -O exit box 2> /dev/null' EXIT; }
shared() { ssh -S ../control "$@"; }
END
