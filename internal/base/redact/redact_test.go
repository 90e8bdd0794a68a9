package redact

import (
	"encoding/json"
	"strings"
	"testing"
)

// In the cases, «» encloses what must become Hidden. Everything else must remain.
func cases() []struct {
	redact func(string) string
	texts  []string
} {
	setting := func(text string) string {
		path, value, _ := strings.Cut(text, " is ")
		return path + " is " + Setting(path, value)
	}
	return []struct {
		redact func(string) string
		texts  []string
	}{
		{Text, []string{
			// Headers and JSON
			`Authorization: Bearer «abc123»`,
			`curl -H 'Authorization: Basic «dTpw»' -H "X-Auth-Token: «abc»" failed`,
			`Authorization: «AWS4-HMAC-SHA256 Credential=AKIA/x, Signature=f00»`,
			`> X-Api-Key: «abc» was sent`,
			`Set-Cookie: «session=abc; Path=/»`,
			`{"password":"«x»","user":"u"}`,
			`{"access_token": "«a \"b\" c»"}`,
			`{'secret': '«a b»'}`,
			`{"output":"{\"password\":\"«x y»\"}"}`,
			`{"output":"token=«x»","next":"1"}`,
			// URLs
			`postgresql://user:«p/a@ss»@host/db`,
			`https://«token»@example.org/x`,
			`GET https://me:«x»@host/x?sig=«x»&a=1&X-Amz-Signature=«f00»&key=«k» failed`,
			`https://minio:9000/wal/0001`,
			`https://minio:9000/wal/a@b`,
			`{"api_url":"https://a:8008","by":"bob@host"}`,
			// Options, variables and connection strings
			`push --repo1-cipher-pass=«x» --key=«x» --password «x» --token '«x y»' --stanza=main`,
			`AWS_SECRET_ACCESS_KEY=«x» PGPASSWORD='«a b»' SSHPASS=«x» MYSQL_PWD=«x» WALG_PGP_KEY_PATH=/k`,
			`host all all all ldap ldapbindpasswd=«a&b» radiussecrets="«a b»" ldapserver=x`,
			`CONNECTION 'host=h password=«x»'`,
			`host=h password = '«a b»' passfile=/p sslkey=/k`,
			`host=h password='«it\'s»' dbname=d`,
			`--option=password=«x»`,
			`password:«x»`,
			`login failed, password: «x»`,
			`{username: u, password: «x», port: 1}`,
			// SQL
			`ALTER ROLE a PASSWORD '«it''s»' VALID UNTIL 'infinity'`,
			"create user a with password\n\t'«x»';",
			`OPTIONS (user 'u', password '«x»')`,
			`SET app.signing_key TO '«x»'`,
			`ALTER SYSTEM SET app.api_key = '«x»'`,
			// Values with a form of their own
			`a «pgha1-0123abcd-ef.gh» b «md5a3556571e93b0d20722ba62be61e8c2d» c «SCRAM-SHA-256$4096:c2E=$a2V5:a2V5=»`,
			"«-----BEGIN EC PRIVATE KEY-----\nMHc\n-----END EC PRIVATE KEY-----»\n",
			// PostgreSQL's messages
			`parameter "app.license" changed to "«a "b" c»"`,
			`parameter "archive_command" changed to "push «abc %p»"`,
			`parameter "work_mem" changed to "4MB"`,
			`invalid value for parameter "app.other": "«x»"; next`,
			`The failed archive command was: /bin/push «abc pg_wal/1»`,
			`command "echo «abc»" failed`,
			`archive_cleanup_command "«A=b clean»": child process exited with exit code 1`,
			// Prose and remedies
			`could not read the token: permission denied`,
			`etcd3.password: is a placeholder: set a random password`,
			`password authentication failed for user "app"`,
			`the password's length isn't checked`,
			`run: ALTER ROLE "a" PASSWORD '…'; pghactl edit-config -p app.api_key=…`,
			`pass --token with the value, or --token -`,
			`{"key":"leader","summary":"invalid leader key: x"}`,
			`hostssl all all all scram-sha-256`,
		}},
		{setting, []string{
			`postgresql.parameters.work_mem is 4MB`,
			`postgresql.parameters.password_encryption is scram-sha-256`,
			`postgresql.parameters.ssl_passphrase_command is echo «abc»`,
			`postgresql.parameters.archive_command is «KEY=abc push %p»`,
			`postgresql.parameters.archive_command is /bin/true`,
			`postgresql.parameters."app.license" is «abc»`,
			`postgresql.parameters."app.signing_key" is «1»`,
			`postgresql.parameters.auto_explain.log_min_duration is 5s`,
			`postgresql.recovery_conf.primary_conninfo is host=h password=«x»`,
			`postgresql.callbacks.on_start is /bin/notify «abc»`,
			`postgresql.my_method.command is fetch «abc»`,
			`postgresql.pg_hba[0] is host all all all ldap ldapbindpasswd=«x»`,
			`restapi.authentication.password is «x»`,
			`zookeeper.auth_data.digest is «u:x»`,
			`pgha.notify[0].headers.Any is «x»`,
		}},
		{File, []string{
			"+  password: «two words»\n-  url: https://hooks.example.com/«a/b»\n name: a\n+PGHA_TOKEN=«a b»\n",
		}},
		{WebPaths, []string{`https://ping.example.com/«abc» "https://10.0.0.1:8008/patroni"`}},
		{func(text string) string { return Values(text, []string{"hunter2", "pg", ""}) }, []string{`pgha got «hunter2»`}},
		{func(text string) string { return strings.Join(ServerMessage(strings.Split(text, "|")...), "|") }, []string{
			`syntax error at or near "«hunter2»" at character 23|ALTER ROLE a PASSWORD «hunter2»`,
			`unterminated quoted string at or near "«'x»"|CREATE USER a PASSWORD «'x»`,
			"canceled|DO $$BEGIN EXECUTE format('alter role %I\npassword «%L', 'a', 'x'); END$$»",
			`syntax error at or near "FORM"|SELECT * FORM t`,
		}},
	}
}

func TestRedact(t *testing.T) {
	for _, group := range cases() {
		for _, text := range group.texts {
			given, want := strings.NewReplacer("«", "", "»", "").Replace(text), ""
			for part := range strings.SplitSeq(text, "»") {
				kept, _, hides := strings.Cut(part, "«")
				if want += kept; hides {
					want += Hidden
				}
			}
			got := group.redact(given)
			if got != want {
				t.Errorf("%s\n got %s\nwant %s", given, got, want)
			} else if again := group.redact(got); again != got {
				t.Errorf("%s became %s", got, again)
			}
			if json.Valid([]byte(given)) && !json.Valid([]byte(got)) {
				t.Errorf("%s is no longer JSON", got)
			}
		}
	}
}

func TestText_HidesEveryStringConstant(t *testing.T) {
	for _, constant := range []string{` E'a\'LEAK'`, ` U&'LEAK'`, ` $$LEAK$$`, ` $a$'LEAK$a$`, ` ''LEAK''`, `'LEAK'`, ` 'LEAK`} {
		if got := Text("ALTER ROLE a PASSWORD" + constant); strings.Contains(got, "LEAK") {
			t.Errorf("got %s", got)
		}
	}
}

func TestIsSecretName(t *testing.T) {
	for name := range strings.FieldsSeq(`AWS_SECRET_KEY AWS_ACCESS_KEY AWS_SESSION_TOKEN GCS_ENCRYPTION_KEY OS_API_KEY
		AZURE_STORAGE_CONNECTION_STRING AZURE_STORAGE_ACCOUNT_KEY AZURE_STORAGE_KEY SSH_PRIVATE_KEY WALG_PGP_KEY
		WALG_LIBSODIUM_KEY WALG_S3_SSE_CUSTOMER_KEY repo1-s3-key repo1-azure-key X-Amz-Signature X-Amz-Credential`) {
		if !IsSecretName(name) {
			t.Errorf("%s is not recognized as a secret", name)
		}
	}
	for name := range strings.FieldsSeq(`SSH_PRIVATE_KEY_PATH WALG_PGP_KEY_PATH GOOGLE_APPLICATION_CREDENTIALS
		WALG_S3_SSE_KMS_ID repo1-s3-key-type repo1-gcs-key`) {
		if IsSecretName(name) {
			t.Errorf("%s counts as a secret", name)
		}
	}
}
