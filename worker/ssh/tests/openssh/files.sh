# Creates the files with which each case starts: `local` is the client's directory, `home` is the
# user's home directory on the server, and `other` is that of another user.
set -eu
umask 022
rm -rf local home other tree control
mkdir -p tree/empty tree/code local home other
echo 'echo ran' > tree/code/run.sh
echo secret > tree/.hidden
echo spaces > 'tree/a name'
echo utf-8 > tree/größe
echo latin-1 > tree/$'gr\xf6\xdfe'
touch tree/nothing
chmod 750 tree/code/run.sh
chmod 600 tree/.hidden
ln -s code/run.sh tree/link

cp -a tree local/project
mv tree home/data
echo one > local/one
seq 500000 > local/large
echo first > home/a
echo second > home/b
echo theirs > other/theirs
chown 1234:4321 home/b
ln -s missing home/dangling
find local home other -exec touch -h -d '2020-02-03 04:05:06' {} +
