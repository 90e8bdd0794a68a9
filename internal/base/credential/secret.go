package credential

// Keys of the Secret with the members' passwords.
const (
	KeySuperuser   = "superuser"
	KeyReplication = "standby"
	KeyRESTAPI     = "restapi"
)

// MaxCASize is the size limit of the key ca.crt in a role's Secret, in bytes.
const MaxCASize = 16 << 10
