# A cluster that the previous release has created.
ln -sf "$RELEASED" bin/pstorage
add_mds 1 -I
add_cs 1
is_healthy
ln -sf "$PROGRAM" bin/pstorage

case_upgrade-pending() {
	pstorage service mdsd restart
	pstorage service csd restart
	appears
	follow 'upgrade finalize'
	clears
}

case_settings-missing() {
	pstorage service mdsd restart
	pstorage service csd restart
	await pstorage upgrade finalize
	appears volume.keep_deleted
	follow 'config set'
	clears
}
